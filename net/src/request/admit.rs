//! The first step of every command: whether it may run at all, and with which inner keys.
//!
//! Sessions, scripts and the application all ask here. A command that runs later than it came is admitted
//! [again](super::again). Admitting changes nothing, and counts nothing.
//!
//! Not here: the short path of GET and SET, which a session takes only where nothing here could refuse them.

use std::borrow::Cow;

use gridkv_engine::command::{CommandRefusal, Flags, Property, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::together::TogetherRules;

use super::keys::{InnerArguments, inner_arguments};
use super::rights::{CommandDenial, SessionUser};

/// Redis's texts; clients know the first word.
const LOADING: &str = "LOADING GridKV is copying the data of its primary";
const INCOMPLETE: &str = "LOADING the copy of the primary's data is incomplete (INFO replication says why): REPLICAOF \
                          host port copies again, REPLICAOF NO ONE empties this node";

/// What clients may do with the data of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAccess {
    /// Read and write it.
    #[default]
    Full,
    /// Read it, because the node follows a primary.
    ReadOnly,
    /// Nothing, because it is being replaced by the primary's.
    Loading,
    /// Nothing, because it is a part of the primary's, and no copy is under way.
    Incomplete,
}

/// Where a command comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestSource {
    /// A client that must log in first.
    Stranger,
    /// Any other client.
    Client,
    /// A script.
    Script {
        /// Whether it was called, or declared, as one that does not write.
        only_reads: bool,
    },
    /// The application that embeds the node, or the server that the node follows.
    Trusted,
}

/// Who asks for a command.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    /// Where the command comes from.
    pub source: RequestSource,
    /// `None` for one who may do everything.
    pub user: Option<&'a SessionUser>,
    /// The selected database.
    pub database: Database,
}

/// What the node allows at present.
#[derive(Clone, Copy, Debug)]
pub struct NodeRules<'a> {
    /// What clients may do with the data.
    pub access: ClientAccess,
    /// Which keys are kept together.
    pub together: &'a TogetherRules,
    /// Most bytes of an inner key.
    pub max_key: usize,
    /// The number of its databases.
    pub databases: usize,
}

/// Why a command does not run.
#[derive(Clone, Debug)]
pub enum CallRefusal {
    /// Its user lacks a right; that belongs into `ACL LOG`.
    Denied(Box<CommandDenial>),
    /// Any other error for the client.
    Other(Cow<'static, str>),
}

impl CallRefusal {
    /// The error for the client.
    pub fn text(&self) -> &str {
        match self {
            CallRefusal::Denied(denial) => &denial.text,
            CallRefusal::Other(text) => text,
        }
    }
}

impl<T: Into<Cow<'static, str>>> From<T> for CallRefusal {
    fn from(text: T) -> CallRefusal {
        CallRefusal::Other(text.into())
    }
}

/// A command that may run. Only [`Requester::admit`] makes one.
#[derive(Debug)]
pub struct AdmittedCall<'a> {
    sent: &'a [&'a [u8]],
    /// Its first arguments, with all keys; `None` if those were inner keys as they were sent.
    inner: Option<InnerArguments<'a>>,
}

impl AdmittedCall<'_> {
    /// Its arguments with inner keys. They lie in `list` if they differ from those that were sent.
    #[inline]
    pub fn args<'s, 'l>(&'s self, list: &'l mut Vec<&'s [u8]>) -> &'l [&'s [u8]] {
        let Some(inner) = &self.inner else { return self.sent };
        list.reserve(self.sent.len());
        list.extend(inner.iter().map(AsRef::as_ref));
        list.extend_from_slice(&self.sent[inner.len()..]);
        list
    }
}

impl Requester<'_> {
    /// Admits a command whose number of arguments is right.
    ///
    /// # Errors
    /// Why it must not run.
    #[inline(always)]
    pub fn admit<'a>(
        &self,
        rules: &NodeRules<'_>,
        spec: &Spec,
        args: &'a [&'a [u8]],
    ) -> Result<AdmittedCall<'a>, CallRefusal> {
        self.may_ask(rules.access, spec)?;
        if let Some(denial) = self.user.and_then(|user| user.denial((self.database, rules.databases), spec, args)) {
            return Err(self.denied(denial));
        }
        if spec.first_key == 0 {
            return Ok(AdmittedCall { sent: args, inner: None });
        }
        let (mut has_keys, mut are_inner) = (false, !spec.has(Property::OTHER_DATABASE));
        for at in spec.keys(args) {
            has_keys = true;
            are_inner &= rules.together.mark(self.database, args[at]).is_none() && args[at].len() <= rules.max_key;
        }
        let inner = if has_keys && are_inner { None } else { Some(self.inner(rules, spec, args)?) };
        Ok(AdmittedCall { sent: args, inner })
    }

    /// The part of admission that depends on neither the user nor the arguments.
    ///
    /// # Errors
    /// The error for the client.
    #[inline]
    pub fn may_ask(&self, access: ClientAccess, spec: &Spec) -> Result<(), &'static str> {
        let has = |flag| spec.flags.contains(flag);
        Err(match (self.source, access) {
            (RequestSource::Client, ClientAccess::Full) | (RequestSource::Trusted, _) => return Ok(()),
            (RequestSource::Stranger, _) if !has(Flags::NO_AUTH) => "NOAUTH Authentication required.",
            (RequestSource::Script { .. }, _) if has(Flags::NO_SCRIPT) => Requester::NOT_IN_SCRIPT,
            (RequestSource::Script { only_reads: true }, _) if has(Flags::WRITE) || spec.has(Property::PUBLISHES) => {
                "ERR Write commands are not allowed from read-only scripts."
            }
            (_, ClientAccess::Loading) if !has(Flags::LOADING) => LOADING,
            (_, ClientAccess::Incomplete) if !has(Flags::LOADING) => INCOMPLETE,
            _ if access != ClientAccess::Full && has(Flags::WRITE) => Requester::READ_ONLY,
            _ => return Ok(()),
        })
    }

    #[cold]
    pub(super) fn denied(&self, denial: CommandDenial) -> CallRefusal {
        let is_script = matches!(self.source, RequestSource::Script { .. });
        CallRefusal::Denied(Box::new(if is_script { denial.in_script() } else { denial }))
    }

    #[inline(never)]
    fn inner<'a>(
        &self,
        rules: &NodeRules<'_>,
        spec: &Spec,
        args: &[&'a [u8]],
    ) -> Result<InnerArguments<'a>, CallRefusal> {
        if let Some(refusal) = CommandRefusal::keyless(spec, args) {
            return Err(refusal.to_string().into());
        }
        let args = &args[..args.len().min(spec.telling_arguments())];
        let inner = inner_arguments(spec, args, (self.database, rules.databases), rules.together)?;
        match spec.keys(&inner).find(|at| inner[*at].len() > rules.max_key) {
            Some(at) => Err(rules.key_too_long(&inner[at]).into()),
            None => Ok(inner),
        }
    }

    /// The error for a write to a node that follows a primary.
    pub const READ_ONLY: &'static str = "READONLY You can't write against a read only replica.";
    /// The error for a command of Redis Cluster, if the node shows no cluster.
    pub const NO_CLUSTER: &'static str = "ERR This instance has cluster support disabled";

    /// The error for a command that no script may call.
    pub const NOT_IN_SCRIPT: &'static str = "ERR This Redis command is not allowed from script";
}

impl NodeRules<'_> {
    /// The error for an inner key that is too long. It does not count the bytes that name the database.
    #[cold]
    pub fn key_too_long(&self, inner: &[u8]) -> String {
        format!(
            "ERR key is longer than {} bytes",
            self.max_key.saturating_sub(inner.len() - Database::of(inner).1.len())
        )
    }
}
