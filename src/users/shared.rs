//! Users as the catalog of a cluster has them: the rules of `ACL LIST`, and so passwords only as hashes. Pure.
//!
//! Also the one user who is in no list: an operator with a [recovery password](gridkv_net::trust::recovery).

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use data_encoding::BASE64;
use gridkv_engine::command::rights::Rights;
use gridkv_net::request::SessionUser;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{DEFAULT_USER, NodeUsers, User, UserLogin};

/// Most bytes of all shared users, as `ACL LIST` shows them. A node gets them in one message.
const MOST_BYTES: usize = 4 << 20;

/// Whoever has logged in with a recovery password. No user has this id.
pub(crate) static RECOVERING: LazyLock<Arc<SessionUser>> =
    LazyLock::new(|| Arc::new(SessionUser { id: u64::MAX, name: "(recovery)".into(), rights: Rights::all() }));

/// A user of the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedUser {
    /// Changes when the user is made or turned off. A node that has missed some changes still knows that it must close
    /// the user's connections.
    pub(crate) generation: u64,
    /// In Base64, because a pattern may be binary.
    rules: String,
}

/// Changed users by their names; `None` for a deleted one.
pub(crate) type SharedUsers = BTreeMap<String, Option<SharedUser>>;

impl SharedUser {
    /// The arguments of the `ACL SETUSER` that makes this user of any other.
    pub(crate) fn rules(&self) -> Vec<Vec<u8>> {
        let rules = BASE64.decode(self.rules.as_bytes()).unwrap_or_default();
        [&b"reset"[..]].into_iter().chain(rules.split(|byte| *byte == b' ')).map(<[u8]>::to_vec).collect()
    }

    /// `None` if this program does not understand the rules.
    fn as_user(&self, name: &str, id: u64) -> Option<User> {
        let blank = User::new(SessionUser { id, name: name.into(), rights: Rights::default() }, UserLogin::default());
        blank.changed(&Vec::from_iter(self.rules().iter().map(Vec::as_slice))).ok()
    }

    /// Whether anybody may log in as this user.
    pub(crate) fn is_open(&self) -> bool {
        self.as_user("", 0).is_some_and(|user| user.login.enabled && user.login.nopass)
    }

    /// Whether there is anything that a client may not do as this user, or not without a password.
    pub(crate) fn is_restricted(&self) -> bool {
        self.as_user("", 0).is_none_or(|user| !user.lets_anybody_do_all())
    }
}

impl User {
    fn shared(&self, generation: u64) -> Result<SharedUser, String> {
        let (line, name) = (self.describe(), &self.seen.name);
        let shared = SharedUser { generation, rules: BASE64.encode(&line["user  ".len() + name.len()..]) };
        match shared.as_user(name, 0).is_some_and(|read| read.describe() == line) {
            true => Ok(shared),
            false => {
                Err("ERR other nodes would read these rules differently: end no pattern of a selector with `)`".into())
            }
        }
    }

    /// Tells users apart without showing their hashes.
    pub(crate) fn digest(&self) -> u64 {
        xxh3_64(&self.describe())
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.login.enabled
    }
}

impl NodeUsers {
    /// The change of the cluster's users, which are `known`, that makes these users of those `before`. Without any
    /// before, it has all. `generation` is a new number.
    pub(crate) fn shared_since(
        &self,
        before: Option<&NodeUsers>,
        known: &SharedUsers,
        generation: u64,
    ) -> Result<SharedUsers, String> {
        let bytes = |users: &NodeUsers| users.all().map(User::shown_bytes).sum::<usize>();
        if bytes(self) > MOST_BYTES.max(before.map_or(0, bytes)) {
            return Err(format!("ERR the users of a cluster may have {MOST_BYTES} bytes in ACL LIST; delete some"));
        }
        let gone = known.keys().filter(|name| !self.by_name.contains_key(name.as_str()));
        let mut change: SharedUsers = gone.map(|name| (name.clone(), None)).collect();
        for (name, user) in &self.by_name {
            let (old, known) =
                (before.and_then(|it| it.by_name.get(name)), known.get(&**name).and_then(Option::as_ref));
            if old.is_some_and(|old| Arc::ptr_eq(old, user)) {
                continue;
            }
            let stays = known.filter(|_| user.login.enabled || old.is_some_and(|old| !old.login.enabled));
            let shared = user.shared(stays.map_or(generation, |known| known.generation))?;
            if known != Some(&shared) {
                change.insert(name.to_string(), Some(shared));
            }
        }
        Ok(change)
    }

    /// These users after a change of the cluster's. Without a `default` of the cluster, that of `own` holds.
    pub(crate) fn following(&self, change: &SharedUsers, own: &NodeUsers) -> NodeUsers {
        let mut next = self.next();
        for (name, shared) in change {
            next.next_id += 1;
            let id = next.by_name.remove(name.as_str()).map_or(next.next_id, |old| old.seen.id);
            let (login, rights) = match (shared, own.get(name.as_bytes())) {
                // A user with unknown rules is off.
                (Some(shared), _) => {
                    shared.as_user(name, id).map(|it| (it.login, it.seen.rights.clone())).unwrap_or_default()
                }
                (None, Some(own)) if name == DEFAULT_USER => (own.login.clone(), own.seen.rights.clone()),
                (None, _) => continue,
            };
            let user = User::new(SessionUser { id, name: name.as_str().into(), rights }, login);
            next.by_name.insert(name.as_str().into(), Arc::new(user));
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::set;
    use super::*;

    #[test]
    fn another_node_gets_only_the_changed_users_and_no_password() {
        let (first, there) = (NodeUsers::new(Some(b"here")), NodeUsers::new(Some(b"there")));
        let here = set(&first, "ann on >sesame ~a:* &news db=1 +@read -get (~b +set)").unwrap();
        let change = here.shared_since(Some(&first), &SharedUsers::new(), 1).unwrap();
        assert_eq!(Vec::from_iter(change.keys()), ["ann"]);
        assert!(!String::from_utf8(change["ann"].as_ref().unwrap().rules().concat()).unwrap().contains("sesame"));
        let followed = there.following(&change, &there);
        assert_eq!(followed.get(b"ann").unwrap().describe(), here.get(b"ann").unwrap().describe());
        assert!(followed.login(b"ann", b"sesame").is_some() && followed.login(b"default", b"there").is_some());
        let again = set(&here, "ann on").unwrap();
        assert!(again.shared_since(Some(&here), &change, 2).unwrap().is_empty());
    }

    #[test]
    fn only_turning_a_user_off_changes_the_generation() {
        let (mut users, mut known) = (NodeUsers::new(None), SharedUsers::new());
        for (step, (rules, generation)) in (1..).zip([("on", 1), ("+get", 1), ("off", 3), ("+set", 3), ("on", 3)]) {
            let next = set(&users, &format!("ann {rules}")).unwrap();
            (known, users) = (next.shared_since(Some(&users), &known, step).unwrap(), next);
            assert_eq!(known["ann"].as_ref().unwrap().generation, generation, "{rules}");
        }
    }
}
