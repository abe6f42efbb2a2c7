//! The rules for the code and the pages of the project. No node runs here.

mod code;
mod commands;
mod history;
mod pages;
mod publishing;
mod tiers;
