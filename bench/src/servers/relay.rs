//! A slow and lossy network: a thread carries IP packets between TUN devices, one for each node.
//!
//! The devices have no offloads, so the kernel splits long sends first, and each packet of 1500 bytes is lost on its
//! own, for TCP as for UDP. `tc netem` is not used, because many kernels of virtual machines lack it.
//!
//! Not here: the namespaces and addresses of the devices (`network`).

use std::collections::VecDeque;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rustix::event::{PollFd, PollFlags, poll};
use tappers::{Interface, Tun};

/// Most packets on their way. More are lost, as in a full switch.
const MOST_PACKETS: usize = 1 << 16;
/// Most packets that one node sends before the others have their turn.
const BURST: usize = 64;
/// How often an idle relay looks whether it is to end.
const IDLE: Duration = Duration::from_millis(100);

/// What a network does to the packets between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Impairment {
    pub(crate) round_trip: Duration,
    /// The share of packets that are lost, in each direction.
    pub(crate) loss: f64,
}

/// The packets on their way.
struct Wire {
    impairment: Impairment,
    random: SmallRng,
    /// When each arrives, and at which node.
    packets: VecDeque<(Instant, usize, Vec<u8>)>,
}

impl Wire {
    fn new(impairment: Impairment) -> Wire {
        Wire { impairment, random: SmallRng::seed_from_u64(1), packets: VecDeque::new() }
    }

    /// Returns whether the packet will arrive.
    fn send(&mut self, now: Instant, to: usize, packet: &[u8]) -> bool {
        let arrives = !self.random.random_bool(self.impairment.loss) && self.packets.len() < MOST_PACKETS;
        if arrives {
            let at = now + self.impairment.round_trip / 2;
            self.packets.insert(self.packets.partition_point(|(other, ..)| *other <= at), (at, to, packet.to_vec()));
        }
        arrives
    }

    fn next_arrival(&self) -> Option<Instant> {
        self.packets.front().map(|(at, ..)| *at)
    }

    fn arrived(&mut self, now: Instant) -> Option<(usize, Vec<u8>)> {
        self.next_arrival().filter(|at| *at <= now)?;
        self.packets.pop_front().map(|(_, to, packet)| (to, packet))
    }
}

#[derive(Debug, Default)]
struct RelayState {
    /// For each node: whether it is on the far side of a split.
    is_apart: Vec<AtomicBool>,
    /// For each node: the nodes whose packets do not reach it, as bits; and the microseconds by which all are late.
    deaf_to: Vec<AtomicU64>,
    delays: Vec<AtomicU64>,
    sent: AtomicU64,
    lost: AtomicU64,
    is_over: AtomicBool,
}

/// The thread and its devices, which end when this is dropped.
#[derive(Debug)]
pub(super) struct PacketRelay {
    state: Arc<RelayState>,
    thread: Option<JoinHandle<()>>,
}

impl PacketRelay {
    /// Makes a device of each name. It gets the packets for the address beside the name.
    pub(super) fn start(nodes: &[(String, Ipv4Addr)], impairment: Impairment) -> io::Result<PacketRelay> {
        let open = |(name, address): &(String, Ipv4Addr)| {
            let mut device = Tun::new_named(Interface::new(name)?)?;
            device.set_nonblocking(true)?;
            Ok((device, *address))
        };
        let devices = nodes.iter().map(open).collect::<io::Result<Vec<_>>>()?;
        let is_apart = nodes.iter().map(|_| AtomicBool::new(false)).collect();
        let [deaf_to, delays] = [(); 2].map(|()| nodes.iter().map(|_| AtomicU64::new(0)).collect());
        let state = Arc::new(RelayState { is_apart, deaf_to, delays, ..RelayState::default() });
        let shared = state.clone();
        let thread = std::thread::Builder::new().spawn(move || carry(&devices, Wire::new(impairment), &shared))?;
        Ok(PacketRelay { state, thread: Some(thread) })
    }

    pub(super) fn set_apart(&self, node: usize, is_apart: bool) {
        self.state.is_apart[node].store(is_apart, Relaxed);
    }

    pub(super) fn set_cut(&self, from: usize, to: usize, is_cut: bool) {
        match is_cut {
            true => self.state.deaf_to[to].fetch_or(1 << from, Relaxed),
            false => self.state.deaf_to[to].fetch_and(!(1 << from), Relaxed),
        };
    }

    pub(super) fn set_delay(&self, to: usize, delay: Duration) {
        self.state.delays[to].store(delay.as_micros() as u64, Relaxed);
    }

    /// How many packets were lost, of how many. Those across a split do not count.
    pub(super) fn losses(&self) -> [u64; 2] {
        [self.state.lost.load(Relaxed), self.state.sent.load(Relaxed)]
    }
}

impl Drop for PacketRelay {
    fn drop(&mut self) {
        self.state.is_over.store(true, Relaxed);
        // A panic has printed itself.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn destination(packet: &[u8]) -> Option<Ipv4Addr> {
    let address: [u8; 4] = *packet.get(16..)?.first_chunk()?;
    (packet[0] >> 4 == 4).then(|| address.into())
}

fn carry(devices: &[(Tun, Ipv4Addr)], mut wire: Wire, state: &RelayState) {
    // A network does not wait for the CPUs of its nodes. Without this right its delay only varies more.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), -20);
    let mut watched: Vec<_> = devices.iter().map(|(device, _)| PollFd::new(device, PollFlags::IN)).collect();
    let is_apart = |node: usize| state.is_apart[node].load(Relaxed);
    let is_cut = |from: usize, to: usize| state.deaf_to[to].load(Relaxed) & 1 << from != 0;
    let mut buffer = [0; 2048];
    while !state.is_over.load(Relaxed) {
        let rest = wire.next_arrival().map_or(IDLE, |at| at.saturating_duration_since(Instant::now()).min(IDLE));
        // A signal only ends the wait early.
        let _ = poll(&mut watched, Some(&rest.try_into().expect("it is short")));
        let now = Instant::now();
        for from in (0..devices.len()).filter(|from| !watched[*from].revents().is_empty()) {
            for _ in 0..BURST {
                let Ok(len) = devices[from].0.recv(&mut buffer) else { break };
                let to = devices.iter().position(|(_, address)| Some(*address) == destination(&buffer[..len]));
                if let Some(to) = to.filter(|to| is_apart(*to) == is_apart(from) && !is_cut(from, *to)) {
                    let now = now + Duration::from_micros(state.delays[to].load(Relaxed));
                    state.sent.fetch_add(1, Relaxed);
                    state.lost.fetch_add(u64::from(!wire.send(now, to, &buffer[..len])), Relaxed);
                }
            }
        }
        while let Some((to, packet)) = wire.arrived(now) {
            // Only a device that is not up yet refuses it.
            let _ = devices[to].0.send(&packet);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_of_the_packets_is_lost_and_the_rest_takes_half_a_round_trip() {
        let mut wire = Wire::new(Impairment { round_trip: Duration::from_millis(2), loss: 0.01 });
        let start = Instant::now();
        let kept: Vec<usize> = (0..20_000).filter(|nth| wire.send(start, *nth, b"packet")).collect();
        assert!((19_750..19_850).contains(&kept.len()), "{}", kept.len());
        assert_eq!(wire.arrived(start + Duration::from_micros(999)), None);
        let arrived = std::iter::from_fn(|| wire.arrived(start + Duration::from_millis(1)));
        assert!(arrived.map(|(to, _)| to).eq(kept));
    }
}
