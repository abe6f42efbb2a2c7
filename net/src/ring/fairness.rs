//! Gives clients their turns when the receive buffers run short, and notices those that are reset.
//!
//! A client that has found no buffer waits in a queue. From then on it gets one buffer in each of its turns, until it
//! no longer fills one. So whoever sends the most waits the longest, and links, which never queue, find buffers.
//!
//! Not here: the order of completions (`lanes`).

use super::conn::{ConnId, ConnectionClass, ConnectionPhase, HangUpWatch, Recv};
use super::kernel::KernelOperation;
use super::{MAX_RECEIVED, RingEvent, RingPort, RingState};

impl RingState {
    /// A receive has ended for lack of a buffer, or has got the one that it may have.
    #[cold]
    pub(super) fn on_rationed(&mut self, conn: ConnId, wants_more: bool) {
        let Some(place) = self.places.get_mut(conn).filter(|place| place.class == ConnectionClass::Client) else {
            return;
        };
        place.reads_once = wants_more || place.hang_up != HangUpWatch::Armed;
        if wants_more && !std::mem::replace(&mut place.awaits_turn, true) {
            self.waiting.push_back(conn);
        }
    }

    /// Lets the clients receive that have waited the longest: only a few while those before them hold their buffers.
    #[cold]
    pub(super) fn give_turns(&mut self) {
        let few = (MAX_RECEIVED / 4).div_ceil(self.buffer_len.into()) as usize;
        let count = if self.kernel.are_clients_behind() { few.min(self.turns_at_once) } else { self.turns_at_once };
        for _ in 0..count.min(self.waiting.len()) {
            let Some(conn) = self.waiting.pop_front() else { break };
            self.places.get_mut(conn).into_iter().for_each(|place| place.awaits_turn = false);
            self.settle(conn);
        }
    }

    /// Begins to watch a client's connection for its end.
    #[cold]
    pub(super) fn watch_hang_up(&mut self, conn: ConnId) {
        let Some(place) = self.places.get_mut(conn) else { return };
        place.hang_up = if place.class == ConnectionClass::Client { HangUpWatch::Armed } else { HangUpWatch::Over };
        if place.hang_up == HangUpWatch::Armed {
            self.start(KernelOperation::HangUp(conn));
        }
    }

    /// Whether an error is a reset that leaves the connection open. Tells the owner of the first one.
    #[cold]
    pub(super) fn outlives(
        &mut self,
        conn: ConnId,
        errno: i32,
        on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>),
    ) -> bool {
        let Some(place) = self.places.get_mut(conn) else { return false };
        let outlives = self.outlives_resets
            && matches!(errno, libc::ECONNRESET | libc::EPIPE)
            && (place.class, place.phase) == (ConnectionClass::Client, ConnectionPhase::Open)
            && place.tls.as_ref().is_none_or(|tls| tls.is_up());
        if outlives && !std::mem::replace(&mut place.is_reset, true) {
            on(&mut RingPort { inner: self }, RingEvent::Reset { conn });
        }
        outlives
    }

    /// A multishot receive of io_uring misses a reset that comes while it has data to deliver, and then waits for ever.
    /// Single receives deliver the rest, and then the error.
    pub(super) fn on_hang_up(
        &mut self,
        conn: ConnId,
        result: i32,
        on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>),
    ) {
        let is_reset =
            result > 0 && result & i32::from(libc::POLLERR) != 0 && !self.outlives(conn, libc::ECONNRESET, on);
        let Some(place) = self.places.get_mut(conn) else { unreachable!("a place outlives its watch") };
        (place.hang_up, place.reads_once) = (if is_reset { HangUpWatch::Reset } else { HangUpWatch::Over }, true);
        if result > 0 && place.recv == Recv::Armed && place.phase == ConnectionPhase::Open {
            place.recv = Recv::Cancelling;
            self.cancel(KernelOperation::Recv(conn));
        }
        self.settle(conn);
    }
}
