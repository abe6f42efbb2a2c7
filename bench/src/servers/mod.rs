//! The measured servers: starting and ending them, their cores, and single requests to them.

pub(crate) mod child;
pub(crate) mod door;
pub(crate) mod http;
pub(crate) mod keeping;
pub(crate) mod link;
pub(crate) mod mode;
pub(crate) mod network;
pub(crate) mod nodes;
pub(crate) mod pin;
pub(crate) mod pipeline;
pub(crate) mod procfs;
pub(crate) mod relay;
pub(crate) mod replies;
pub(crate) mod scratch;
pub(crate) mod stepped;
pub(crate) mod transport;
pub(crate) mod valkey;
