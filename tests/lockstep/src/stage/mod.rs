//! What the clients and the operator of a run share: its state, its history, and connections to its nodes.

mod connection;
mod history;
mod resp;
mod shared;
mod wire;

pub(crate) use connection::{Connection, Exchange, Request};
pub(crate) use history::History;
pub(crate) use resp::Reply;
pub(crate) use shared::{Rush, Stage};
pub(crate) use wire::Wire;
