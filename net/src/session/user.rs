//! The user of a connection, who asks for its commands.
//!
//! A user who may do everything costs nothing: [`UserChecks`] says so once, when the connection gets its user. After a
//! change of any user ([`super::NodeLogins::users_version`]) each session looks its own up again, with its next input.
//!
//! Not here: a client that already waits or listens when its user changes. The core checks that one.

use std::sync::Arc;

use gridkv_engine::command::CommandId;

use super::{CallAccounts, Client, CoreFacts, NodeLogins, Session};
use crate::request::{CallRefusal, NodeRules, RefusalContext, RequestSource, Requester, SessionUser};

/// What the node allows its clients at present.
#[inline]
pub(super) fn rules_of(back: &impl CoreFacts) -> NodeRules<'_> {
    NodeRules {
        access: back.access(),
        together: back.rules(),
        max_key: back.limits().max_key,
        databases: back.databases(),
    }
}

/// What must be checked for a connection's user.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UserChecks {
    /// The version of the users when this was found out.
    seen: u64,
    /// Commands must be checked.
    pub(super) commands: bool,
    /// So must the keys of the GETs and SETs that are read ahead.
    pub(super) short: bool,
}

/// Who has logged in on a connection. The user itself is its [`Client`]'s.
#[derive(Debug, Default)]
pub(super) struct SessionLogin {
    pub(super) is_authenticated: bool,
    /// The user whom the client's certificate names.
    pub(super) certified: Option<Arc<SessionUser>>,
    pub(super) checks: UserChecks,
}

impl Client {
    /// The name of the user.
    pub fn user_name(&self) -> &str {
        self.user.as_ref().map_or("default", |user| &user.name)
    }
}

impl Session {
    /// Looks the user up again if users have changed.
    #[inline]
    pub(super) fn follow_users(&mut self, back: &impl NodeLogins) {
        if self.has_old_user(back) {
            self.look_up_user(back);
        }
    }

    /// Whether users have changed since it has looked its own up.
    #[inline]
    pub(super) fn has_old_user(&self, back: &impl NodeLogins) -> bool {
        back.users_version() != self.login.checks.seen && !self.client.is_primary
    }

    /// Logs in the user whom the client's certificate names. Called before the first input.
    pub fn certify(&mut self, user: Arc<SessionUser>) {
        self.login.is_authenticated = true;
        // With the first input the user is looked up, as after a change.
        self.login.checks = UserChecks::default();
        (self.client.user, self.login.certified) = (Some(user.clone()), Some(user));
        self.plain = false;
    }

    /// Whether the client may run more than the commands of a login.
    #[inline]
    pub fn is_authenticated(&self) -> bool {
        self.login.is_authenticated
    }

    #[cold]
    fn look_up_user(&mut self, back: &impl NodeLogins) {
        match back.user(self.client.user.as_deref()) {
            Some(user) => {
                // Whoever could not log in yet may need no password any more.
                self.login.is_authenticated |= !back.needs_password();
                self.act_as(user, back);
            }
            // The user was deleted.
            None => self.close(),
        }
    }

    /// Makes `user` the user of this connection.
    pub(super) fn act_as(&mut self, user: Arc<SessionUser>, back: &impl NodeLogins) {
        let hot = [CommandId::GET, CommandId::SET];
        self.login.checks = UserChecks {
            seen: back.users_version(),
            commands: !user.rights.needs_no_check(),
            short: !user.rights.has_on_all_keys(&hot),
        };
        self.client.user = Some(user);
        self.update_plain();
    }

    /// Whether the user may run a GET (`writes` is false) or SET that was read ahead. If not, it is handled as any
    /// other command, and refused there.
    #[inline]
    pub(super) fn may_run_short(&self, key: &[u8], writes: bool) -> bool {
        !self.login.checks.short || self.may_touch(key, writes)
    }

    fn may_touch(&self, key: &[u8], writes: bool) -> bool {
        self.client.user.as_ref().is_none_or(|user| match writes {
            true => user.rights.may_set(CommandId::SET, key),
            false => user.rights.may_get(CommandId::GET, key),
        })
    }

    /// Who asks for the next command.
    #[inline]
    pub(super) fn requester(&self) -> Requester<'_> {
        let source = match (self.client.is_primary, self.login.is_authenticated) {
            (true, _) => RequestSource::Trusted,
            // Its few commands must also work while the node copies the data of a server.
            (false, true) if self.client.is_at_sentinel => RequestSource::Trusted,
            (false, true) => RequestSource::Client,
            (false, false) => RequestSource::Stranger,
        };
        let database = self.transaction.multi.as_ref().map_or(self.client.database, |multi| multi.database);
        Requester { source, user: self.client.user.as_deref().filter(|_| self.login.checks.commands), database }
    }

    /// Adds a refusal to `ACL LOG` if its reason is the user's rights.
    #[cold]
    pub(super) fn log_denial(&self, refusal: &CallRefusal, in_transaction: bool, back: &mut impl CallAccounts) {
        if let CallRefusal::Denied(denial) = refusal
            && !self.is_repeating()
        {
            let context = if in_transaction { RefusalContext::Transaction } else { RefusalContext::Alone };
            back.deny(&self.client, denial.refusal(self.client.user_name(), context));
        }
    }
}
