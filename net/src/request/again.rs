//! Admits a request again that has waited since its arrival. Clients may be paused by now, its user may have lost a
//! right, or the node may follow a primary.
//!
//! Each place where a request waits for as long as its client likes asks [`Requester::admit_again`] before it starts
//! the request: the queue of a transaction, held commands, returned requests, refused runs of the sequence, and batches
//! of coordinated work.
//!
//! Not here: a request that has started, and waits for a lock, a disk or another node. It may already have an effect
//! there, so the command that changes the rules waits for it instead (the crate `gridkv`).

use gridkv_engine::command::{CommandId, Flags, Property, Spec};

use super::packed::Transaction;
use super::{CallRefusal, ClientAccess, Request, RequestSource, Requester};

/// Which commands `CLIENT PAUSE` holds back. The stricter one is the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PausedCommands {
    /// Those that may write.
    Writes,
    /// All but those that are needed to end the pause.
    All,
}

impl PausedCommands {
    /// Whether a command is among them. An `EXEC` also is if one of its commands is.
    pub fn include(self, spec: &Spec) -> bool {
        match self {
            PausedCommands::Writes => spec.flags.contains(Flags::WRITE) || spec.has(Property::MAY_WRITE),
            PausedCommands::All => spec.name != "client|unpause" && !spec.flags.contains(Flags::NO_AUTH),
        }
    }
}

/// Why a request that has waited does not start.
#[derive(Clone, Debug)]
pub enum StartObstacle {
    /// It waits on. Ask again when the pause may be over.
    Paused,
    /// It never runs, and its client gets this error.
    Refused(CallRefusal),
}

impl StartObstacle {
    /// For a request whose connection is ended by the node, or whose user is deleted.
    pub fn closing() -> StartObstacle {
        StartObstacle::Refused("TRYAGAIN this connection is being closed; nothing was done".into())
    }
}

impl Requester<'_> {
    /// Admits a command again, by the user's present rights and the node's present state, which ends with the number of
    /// its databases. The keys are inner keys.
    ///
    /// # Errors
    /// Why it may not start now.
    #[inline]
    pub fn admit_again(
        &self,
        (access, paused, databases): (ClientAccess, Option<PausedCommands>, usize),
        spec: &Spec,
        args: &[impl AsRef<[u8]>],
    ) -> Result<(), StartObstacle> {
        self.may_ask(access, spec).map_err(|text| StartObstacle::Refused(text.into()))?;
        if let Some(denial) = self.user.and_then(|user| user.denial_of_admitted((self.database, databases), spec, args))
        {
            return Err(StartObstacle::Refused(self.denied(denial)));
        }
        match paused {
            Some(paused) if self.source != RequestSource::Trusted && paused.include(spec) => Err(StartObstacle::Paused),
            _ => Ok(()),
        }
    }

    /// The same for each command of a request.
    ///
    /// # Errors
    /// The first obstacle.
    pub fn admit_request_again(
        &self,
        node: (ClientAccess, Option<PausedCommands>, usize),
        request: Request<'_>,
    ) -> Result<(), StartObstacle> {
        match request {
            Request::Get(key) => self.admit_again(node, CommandId::GET.spec(), &[&b"get"[..], key]),
            Request::Set(key, value, _) => self.admit_again(node, CommandId::SET.spec(), &[&b"set"[..], key, value]),
            Request::Command(spec, args, _) => self.admit_again(node, spec, args),
            Request::Exec(packed, _) => {
                let mut admitted = Ok(());
                Transaction::each_command(packed, |spec, args| {
                    if admitted.is_ok() {
                        // A packed command without keys ends in the number of its database.
                        admitted = self.admit_again(node, spec, &args[..args.len() - usize::from(spec.first_key == 0)]);
                    }
                });
                admitted
            }
            // Only the application deletes like that, and a `WATCH` shows nothing.
            Request::Delete(_) | Request::Version(_) => Ok(()),
        }
    }
}
