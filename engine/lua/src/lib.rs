//! Redis scripts and functions on Luau. The manual is `docs/SCRIPTS.md`.
//!
//! ```text
//! source ─▶ shebang ─▶ compiler ─▶ cache ─▶ interpreter ─▶ result ─▶ one RESP reply
//!                                             │     ▲
//!                                       calls ▼     │ reply
//!                                            ScriptHost
//! ```
//!
//! A script sees the globals of `sandbox` and `builtins`. `budget` ends it, and `errors` words its failures.
//! Values cross the border on Luau's stack, which `binding` makes safe.
//!
//! The crate has no clock, thread or socket. It knows no command, no key and no user: the host does. The host also
//! keeps the sources, obeys the flags, and decides when a script has run for too long.

#![deny(unsafe_code)]

mod arguments;
mod binding;
mod budget;
mod builtins;
mod cache;
mod calls;
mod compiler;
mod errors;
mod garbage;
mod hash;
mod host;
mod implicit_arg;
mod interpreter;
mod library;
mod library_variables;
mod numbers;
mod reply;
mod result;
mod sandbox;
mod shebang;
mod state;
mod tokens;
mod wording;

pub use compiler::MOST_SOURCE_BYTES;
pub use hash::ScriptHash;
pub use host::{Invocation, ScriptAbort, ScriptEnd, ScriptHost};
pub use interpreter::{Interpreter, STACK_BYTES};
pub use library::{Library, LibraryFunction};
pub use shebang::ScriptFlags;
