//! Tests of whole commands, through the public interface, on a small stand-in for the driver.

mod bounds;
mod changes;
mod commands;
mod definitions;
mod excess;
mod ignored;
mod scan;
mod world;
