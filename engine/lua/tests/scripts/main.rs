//! Tests the interpreter through its public interface, with a host that knows a few commands.

mod binding;
mod decoders;
mod functions;
mod limits;
mod rig;
mod sandbox;
mod scripts;
