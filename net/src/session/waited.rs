//! Requests that have their reply slots, and wait on the core of their connection: held ones, returned ones, and the
//! rest of a batch. They are admitted again when they start. All other open requests are *under way*.
//!
//! Not here: the rules ([`Requester::admit_again`]).

use gridkv_engine::command::{CommandId, Flags, Route, Spec};

use super::{Backplane, CallAccounts, CoreFacts, NodeLogins, Session};
use crate::frame::ReplyStatus;
use crate::request::{CallRefusal, RemoteAnswer, Request, Requester, StartObstacle};

/// The error of a returned request, until its owner has answered the request that stands in for it.
#[derive(Debug)]
pub(super) struct WithdrawnRequest {
    /// Its slot, and the index of its part.
    place: (u32, u32),
    refusal: CallRefusal,
}

impl Session {
    /// Admits a request of this connection again. The user is still its sender: a login waits for all earlier replies.
    ///
    /// # Errors
    /// Why it may not start now. A connection that is being closed does not wait for the end of a pause.
    pub fn admit_again(&self, request: Request<'_>, back: &(impl CoreFacts + NodeLogins)) -> Result<(), StartObstacle> {
        let (mut requester, present) =
            (self.requester(), self.has_old_user(back).then(|| back.user(self.client.user.as_deref())));
        if let Some(user) = &present {
            requester = Requester { user: Some(user.as_deref().ok_or_else(StartObstacle::closing)?), ..requester };
        }
        match requester.admit_request_again((back.access(), back.paused(), back.databases()), request) {
            Err(StartObstacle::Paused) if self.closing => Err(StartObstacle::closing()),
            verdict => verdict,
        }
    }

    /// Counts and logs the refusal of such a request.
    #[cold]
    pub(super) fn account_refusal(&self, request: Request<'_>, refusal: &CallRefusal, back: &mut impl CallAccounts) {
        let command = match request {
            Request::Get(_) => CommandId::GET,
            Request::Set(..) => CommandId::SET,
            Request::Command(spec, ..) => spec.id,
            _ => CommandId::EXEC,
        };
        self.log_denial(refusal, command == CommandId::EXEC, back);
        back.refuse(Some(command), refusal.text().as_bytes());
    }

    /// Refuses a returned request. The error replaces the next answer for this slot and index.
    #[cold]
    pub fn withdraw(
        &mut self,
        place: (u32, u32),
        request: Request<'_>,
        refusal: CallRefusal,
        back: &mut impl CallAccounts,
    ) {
        self.account_refusal(request, &refusal, back);
        self.window.withdrawn.push(WithdrawnRequest { place, refusal });
    }

    /// Gives a withdrawn request its error. Returns false if this is none.
    #[cold]
    pub(super) fn answer_withdrawn(&mut self, place: (u32, u32), back: &mut impl Backplane, out: &mut Vec<u8>) -> bool {
        let Some(at) = self.window.withdrawn.iter().position(|request| request.place == place) else { return false };
        let refusal = self.window.withdrawn.swap_remove(at).refusal;
        let error = RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: refusal.text().as_bytes() };
        self.answer(place.0, place.1, &error, back, out);
        true
    }

    /// The task of its batch begins or ceases to wait between two rounds.
    pub fn set_batch_waiting(&mut self, is_waiting: bool) {
        self.barrier.is_batch_waiting = is_waiting;
    }

    /// The slots of the client's requests for data that have started, and have no whole reply. The session cannot tell
    /// which of them have been returned.
    pub fn slots_under_way(&self) -> impl Iterator<Item = u32> {
        let awaits_no_data = |spec: &Spec| {
            spec.awaits_keys()
                || matches!(spec.route, Route::Node | Route::Session)
                    && spec.id != CommandId::EXEC
                    && !spec.flags.contains(Flags::WRITE)
        };
        let idle = self
            .barrier
            .slot
            .filter(|_| self.barrier.batch.is_none() && self.asked.is_some_and(|id| awaits_no_data(id.spec())));
        let open = self.replies.open_slots().take_while(|_| !self.barrier.is_batch_waiting && !self.client.is_primary);
        open.filter(move |slot| Some(*slot) != idle && !self.claims.is_held(*slot) && !self.held.has_message(*slot))
    }
}
