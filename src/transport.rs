//! What a transport of your own needs to carry the links between nodes: the traits [`Transport`] and
//! [`TransportFactory`], the types in their methods, and the test that every transport must pass,
//! [`conformance::run`].
//!
//! Choose it with [`Builder::transport`](crate::Builder::transport). `examples/custom_transport.rs` is a whole one.

#[cfg(feature = "quic")]
pub use gridkv_net::transport::Quic;
pub use gridkv_net::transport::{
    PipeEvent, PipeId, Tcp, Transport, TransportFactory, TransportPort, TransportRegistry, TransportSecurity,
    TransportSetup, conformance,
};
