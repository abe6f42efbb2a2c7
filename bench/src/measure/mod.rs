//! The measurements: one file or folder for each command that prints figures.

pub(crate) mod cluster;
mod collections;
pub(crate) mod compare;
pub(crate) mod counts;
pub(crate) mod echo;
#[cfg(feature = "embedded")]
pub(crate) mod embed;
pub(crate) mod growth;
#[cfg(feature = "embedded")]
pub(crate) mod hitrate;
pub(crate) mod hostile;
pub(crate) mod idle;
pub(crate) mod long_commands;
#[cfg(feature = "embedded")]
pub(crate) mod memory;
pub(crate) mod pipelines;
pub(crate) mod refill;
pub(crate) mod requests;
pub(crate) mod resp;
mod rounds;
#[cfg(feature = "embedded")]
pub(crate) mod scale;
pub(crate) mod secure;
pub(crate) mod storage;
pub(crate) mod transports;
