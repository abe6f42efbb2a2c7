//! QUIC: one UDP socket on each core, and for each pipe a connection with one stream.
//!
//! ```text
//!   turn    socket ──▶ endpoint ─┬─ a new dialer ──▶ Retry; when it has answered, a handshake
//!                                └─ a known one ───▶ pipe ──▶ events
//!   flush   socket ◀──────────────────────────────── pipe ◀── send
//! ```
//!
//! `quinn-proto` is the protocol, without I/O or a runtime. Both ends prove the cluster's secret, as on TCP. There is
//! no early data, which could be replayed, and no migration.
//!
//! | file | decides |
//! |---|---|
//! | this one | how the protocol is tuned |
//! | `congestion` | which lost packets slow a sender down |
//! | `endpoint` | who gets a handshake, and which pipes are served in a turn |
//! | `pipe` | what the events of a connection mean for its pipe |
//! | `socket` | how datagrams are sent and received in batches |
//!
//! Not here: noticing that a peer has died. Its links do that, from their TCP connections and their pings.

mod congestion;
mod endpoint;
mod pipe;
mod socket;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quinn_proto::congestion::CubicConfig;
use quinn_proto::{AckFrequencyConfig, MtuDiscoveryConfig, TransportConfig};

use self::congestion::LossTolerance;
use self::endpoint::QuicEndpoint;
use super::{Transport, TransportFactory, TransportPort, TransportSecurity, TransportSetup};

/// Most bytes of a pipe under way, in each direction: as many as a link may queue.
const WINDOW: u32 = 4 << 20;
/// The round trip until one is measured. With the standard's 333 ms, a lost packet holds a handshake for a second.
const FIRST_ROUND_TRIP: Duration = Duration::from_millis(20);
/// The longest delay of an acknowledgement. A sender waits this much longer before it takes a packet for lost.
const ACK_WITHIN: Duration = Duration::from_millis(1);
/// So many packets may wait for one acknowledgement. Each costs both cores a system call.
const UNACKNOWLEDGED: u32 = 9;
/// The longest datagram that is tried: a jumbo frame without the headers of IPv6 and UDP.
const LONGEST_DATAGRAM: u16 = 9000 - 48;
/// A connection ends after this much silence. Links give up much earlier, unless the peer runs a long script.
const IDLE: Duration = Duration::from_secs(120);

/// QUIC, for networks that lose packets. It needs the cluster's secret, and a UDP port for each core.
///
/// The default is named `quic`. A few random losses do not slow it down.
#[derive(Clone, Copy, Debug, Default)]
pub struct Quic {
    is_cubic: bool,
}

impl Quic {
    /// The transport `quic-cubic`. It takes each lost packet for congestion, as Linux's TCP does by default.
    pub fn cubic() -> Quic {
        Quic { is_cubic: true }
    }

    fn tuning(self) -> TransportConfig {
        let (mut acks, mut sizes) = (AckFrequencyConfig::default(), MtuDiscoveryConfig::default());
        acks.max_ack_delay(Some(ACK_WITHIN)).ack_eliciting_threshold(UNACKNOWLEDGED.into());
        // A gap is reported at once.
        acks.reordering_threshold(1u32.into());
        sizes.upper_bound(LONGEST_DATAGRAM);
        let mut tuning = TransportConfig::default();
        tuning
            .max_concurrent_bidi_streams(1u32.into())
            .max_concurrent_uni_streams(0u32.into())
            .datagram_receive_buffer_size(None)
            .stream_receive_window(WINDOW.into())
            .receive_window(WINDOW.into())
            .send_window(WINDOW.into())
            .initial_rtt(FIRST_ROUND_TRIP)
            .ack_frequency_config(Some(acks))
            .mtu_discovery_config(Some(sizes))
            .max_idle_timeout(Some(IDLE.try_into().expect("it is below 2^62 ms")))
            .keep_alive_interval(Some(IDLE / 16))
            .congestion_controller_factory(match self.is_cubic {
                true => Arc::new(CubicConfig::default()),
                false => Arc::new(LossTolerance),
            });
        tuning
    }
}

impl TransportFactory for Quic {
    fn name(&self) -> &'static str {
        if self.is_cubic { "quic-cubic" } else { "quic" }
    }

    fn security(&self) -> TransportSecurity {
        TransportSecurity::NeedsSecret
    }

    fn open(&self, setup: &TransportSetup, port: &mut TransportPort<'_>) -> io::Result<Box<dyn Transport>> {
        let keys = setup.keys.clone().ok_or_else(|| io::Error::other("QUIC needs a secret: set `secret_file`"))?;
        let endpoint = QuicEndpoint::bind(setup.listen, keys, self.tuning())?;
        port.watch(endpoint.socket.duplicate()?);
        Ok(Box::new(endpoint))
    }
}
