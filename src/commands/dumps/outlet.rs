//! Passes the parts of a reply with all keys to its connection, as fast as the client reads, and for as long as its
//! user may read them.

use std::time::{Duration, Instant};

use gridkv_engine::command::Spec;
use gridkv_net::ring::ConnId;

use crate::clients::Caller;
use crate::clients::connections::StreamedPart;
use crate::commands::changes::command::check_rights;
use crate::commands::{Answered, Refused};
use crate::cores::CoreRc;
use crate::cores::gather::STOPPING;
use crate::executor;

/// How long a client may read nothing. The stores forget a capture somewhat later.
const PATIENCE: Duration = Duration::from_secs(120);
/// The shortest and the longest pause between two looks at a connection that has no room.
const PAUSES: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(50));
/// The most that a connection takes at once.
const PART: usize = 512 << 10;

const NO_CONNECTION: &str = "ERR this command needs a connection of its own";
const GONE: &str = "ERR the client has gone";
const TOO_SLOW: &str = "TRYAGAIN the client has read nothing for two minutes";

pub(super) struct ReplyOutlet<'a> {
    core: &'a CoreRc,
    caller: &'a Caller,
    command: (&'a Spec, &'a [&'a [u8]]),
    place: (ConnId, u32),
    has_begun: bool,
}

impl<'a> ReplyOutlet<'a> {
    /// Waits until all earlier commands of the connection are answered.
    pub(super) async fn open(
        core: &'a CoreRc,
        caller: &'a Caller,
        spec: &'a Spec,
        args: &'a [&'a [u8]],
    ) -> Result<ReplyOutlet<'a>, Refused> {
        let place = caller.reply_place.ok_or(NO_CONNECTION)?;
        let outlet = ReplyOutlet { core, caller, command: (spec, args), place, has_begun: false };
        outlet.send_part(&[]).await.map(|()| outlet)
    }

    /// Sends whole values, which consist of these pieces.
    pub(super) async fn send(&mut self, pieces: &[&[u8]]) -> Answered {
        // Between two values, the client can still be told why.
        check_rights(self.core, self.caller, self.command.0, self.command.1)?;
        for part in pieces.iter().flat_map(|piece| piece.chunks(PART)) {
            if let Err(refused) = self.send_part(part).await {
                // An error would stand within a value.
                self.break_off();
                return Err(refused);
            }
            self.has_begun = true;
        }
        Ok(())
    }

    async fn send_part(&self, part: &[u8]) -> Answered {
        let (core, began) = (self.core, Instant::now());
        loop {
            check_rights(core, self.caller, self.command.0, self.command.1)?;
            let now = core.state.borrow().now;
            let fate = core.connections.borrow_mut().as_mut().map(|all| all.stream(self.place, part, now));
            core.kick();
            match fate {
                _ if core.stopping() => return Err(STOPPING.into()),
                Some(StreamedPart::Taken) => return Ok(()),
                Some(StreamedPart::Later) if began.elapsed() > PATIENCE => return Err(TOO_SLOW.into()),
                Some(StreamedPart::Later) => executor::sleep((began.elapsed() / 4).clamp(PAUSES.0, PAUSES.1)).await,
                Some(StreamedPart::Unwanted) | None => return Err(GONE.into()),
            }
        }
    }

    /// Closes the connection if it has got a part of the reply.
    pub(super) fn break_off(&self) {
        if let Some(connections) = self.core.connections.borrow_mut().as_mut().filter(|_| self.has_begun) {
            connections.break_off(self.place.0);
        }
    }
}
