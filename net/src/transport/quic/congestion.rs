//! Congestion control that tells random loss from a full line.
//!
//! Cubic shrinks its window at each loss, so at 1 % it keeps about a dozen packets under way, and a full sync crawls.
//! The library's BBR does no better: it estimates the bandwidth from single packets. So this is Cubic, but a loss
//! reaches it only together with another sign of congestion, much as in TCP Veno:
//!
//! - the round trip has grown, as if over [`QUEUED`] bytes of the window waited in a queue;
//! - over one in [`ONE_IN`] of the recent bytes was lost, as at a switch with short queues;
//! - nothing has arrived for several round trips, or the network has marked a packet (ECN).

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn_proto::RttEstimator;
use quinn_proto::congestion::{Controller, ControllerFactory, Cubic};

const QUEUED: u64 = 128 << 10;
const ONE_IN: u64 = 20;
/// A loss counts half after so many further bytes have arrived.
const HALF_LIFE: u64 = 256 << 10;

pub(super) struct LossTolerance;

impl ControllerFactory for LossTolerance {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(TolerantCubic::new(now, mtu))
    }
}

#[derive(Clone)]
struct TolerantCubic {
    cubic: Cubic,
    /// Recent bytes. `arrived` is between one and two half-lives.
    arrived: u64,
    lost: u64,
    round_trip: Duration,
    shortest_round_trip: Duration,
}

impl TolerantCubic {
    fn new(now: Instant, mtu: u16) -> TolerantCubic {
        let (cubic, unknown) = (Cubic::new(Arc::default(), now, mtu), Duration::ZERO);
        TolerantCubic { cubic, arrived: HALF_LIFE, lost: 0, round_trip: unknown, shortest_round_trip: unknown }
    }

    fn on_arrival(&mut self, bytes: u64) {
        self.arrived += bytes;
        if self.arrived >= 2 * HALF_LIFE {
            (self.arrived, self.lost) = (self.arrived / 2, self.lost / 2);
        }
    }

    fn is_congested(&self) -> bool {
        let waited = self.round_trip.saturating_sub(self.shortest_round_trip);
        let queued = u128::from(self.window()) * waited.as_nanos() / self.round_trip.as_nanos().max(1);
        queued > QUEUED.into() || self.lost * ONE_IN > self.arrived
    }
}

impl Controller for TolerantCubic {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        (self.round_trip, self.shortest_round_trip) = (rtt.get(), rtt.min());
        self.on_arrival(bytes);
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.lost += lost_bytes;
        let is_marked = lost_bytes == 0;
        if is_persistent || is_marked || self.is_congested() {
            self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use quinn_proto::congestion::CubicConfig;

    use super::*;

    /// Whether a window of 1 MiB shrinks on a path of 20 ms, if each `nth` packet causes this event.
    fn shrinks(nth: usize, round_trip_ms: u64, is_persistent: bool, lost_bytes: u64) -> bool {
        let (now, mut wide) = (Instant::now(), CubicConfig::default());
        wide.initial_window(1 << 20);
        let mut control = TolerantCubic {
            cubic: Cubic::new(Arc::new(wide), now, 1400),
            round_trip: Duration::from_millis(round_trip_ms),
            shortest_round_trip: Duration::from_millis(20),
            ..TolerantCubic::new(now, 1400)
        };
        for packet in 0..10_000 {
            match packet % nth {
                0 => control.on_congestion_event(now, now, is_persistent, lost_bytes),
                _ => control.on_arrival(1400),
            }
        }
        control.window() < 1 << 20
    }

    #[test]
    fn a_loss_shrinks_the_window_only_with_another_sign_of_congestion() {
        assert!(!shrinks(100, 20, false, 1400) && !shrinks(30, 22, false, 1400));
        assert!(shrinks(100, 24, false, 1400), "a queue has grown");
        assert!(shrinks(15, 20, false, 1400), "much is lost");
        assert!(shrinks(100, 20, true, 1400), "nothing arrives");
        assert!(shrinks(100, 20, false, 0), "a packet is marked");
    }
}
