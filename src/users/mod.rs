//! The users of this node: names, passwords and rights, as Redis's ACL has them.
//!
//! All users are one value, [`NodeUsers`]. A change makes the next value; core 0 makes it, so that no change is lost,
//! and then every core gets it (`commands/acl.rs`). Sessions see that its version has changed, and look their users up
//! again. So a login and a check of rights touch nothing that cores share.
//!
//! Passwords are kept as SHA-256 hashes only. No error, and no `Debug` text, contains a password or a hash.
//!
//! Not here: what rights mean ([`gridkv_engine::command::rights`]), and where they are checked (the session).

pub(crate) mod address;
pub(crate) mod file;
pub(crate) mod refusals;
pub(crate) mod sentinel;
pub(crate) mod shared;
mod weight;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use gridkv_engine::command::rights::{Rights, RuleError, has_spaces};
use gridkv_net::request::SessionUser;
use gridkv_net::text;
use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

/// The user of connections that have not logged in.
pub(crate) const DEFAULT_USER: &str = "default";
/// Most users of a node. Each change copies the list.
const MOST_USERS: usize = 10_000;
const MOST_PASSWORDS: usize = 100;
const LONGEST_NAME: usize = 256;
/// Most bytes of a user's rules, as `ACL LIST` shows them.
const MOST_RULES: usize = 64 << 10;
/// Most bytes of the rules of one change, without passwords.
const MOST_GIVEN_RULES: usize = 4 * MOST_RULES;
/// Most bytes of a rule that an error shows.
const SHOWN: usize = 128;

/// Why users were not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UserError {
    #[error("Usernames can't contain spaces or null characters")]
    Name,
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    Parenthesis(String),
    #[error("Error in ACL SETUSER modifier '{0}': {1}")]
    Rule(String, UserRuleError),
    #[error("The 'default' user cannot be removed")]
    Default,
    #[error("A node has {MOST_USERS} users at most; delete some, or share one among clients with the same rights")]
    TooMany,
    #[error("The name of a user has {LONGEST_NAME} bytes at most")]
    LongName,
    #[error("The rules of a user have {MOST_RULES} bytes at most; use patterns and categories that cover more")]
    TooLong,
    #[error(
        "All users together may take {0} bytes of memory; delete some, use fewer patterns with `?` or `[`, or raise \
         maxmemory_clients, of which ACL SETUSER may fill a quarter"
    )]
    NoRoom(usize),
}

/// What is wrong with a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UserRuleError {
    #[error(transparent)]
    Rights(#[from] RuleError),
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error("The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters")]
    Hash,
    #[error("A user has {MOST_PASSWORDS} passwords at most")]
    TooManyPasswords,
}

/// The SHA-256 of a password.
#[derive(Clone, PartialEq, Eq)]
struct PasswordHash([u8; 32]);

impl PasswordHash {
    fn of(password: &[u8]) -> PasswordHash {
        PasswordHash(Sha256::digest(password).into())
    }

    fn parse(text: &[u8]) -> Option<PasswordHash> {
        HEXLOWER.decode(text).ok()?.try_into().ok().map(PasswordHash)
    }

    fn text(&self) -> String {
        HEXLOWER.encode(&self.0)
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}

/// A user.
#[derive(Clone, Debug)]
pub(crate) struct User {
    /// The part that sessions see.
    pub(crate) seen: Arc<SessionUser>,
    login: UserLogin,
    /// The most bytes of memory that it takes, and the length of [`User::describe`], at the last change of its rules.
    weight: usize,
    shown_bytes: usize,
}

/// Whether and how a user may log in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct UserLogin {
    enabled: bool,
    /// Any password will do.
    nopass: bool,
    /// A setting of Redis without effect here: `RESTORE` checks every payload.
    skip_sanitize: bool,
    passwords: Vec<PasswordHash>,
}

impl UserLogin {
    /// Applies a rule about logins. Returns false if the rule is about rights.
    fn apply(&mut self, rule: &[u8]) -> Result<bool, UserRuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"on" => self.enabled = true,
            b"off" => self.enabled = false,
            b"nopass" => (self.nopass, self.passwords) = (true, Vec::new()),
            b"resetpass" => (self.nopass, self.passwords) = (false, Vec::new()),
            b"sanitize-payload" => self.skip_sanitize = false,
            b"skip-sanitize-payload" => self.skip_sanitize = true,
            _ => {
                let (sign, rest) = rule.split_first().unwrap_or((&0, b""));
                let hash = match sign {
                    b'>' | b'<' => PasswordHash::of(rest),
                    b'#' | b'!' => PasswordHash::parse(rest).ok_or(UserRuleError::Hash)?,
                    _ => return Ok(false),
                };
                let known = self.passwords.iter().position(|known| *known == hash);
                match (sign, known) {
                    (b'<' | b'!', None) => return Err(UserRuleError::NoSuchPassword),
                    (b'<' | b'!', Some(at)) => drop(self.passwords.remove(at)),
                    _ => {
                        if known.is_none() {
                            if self.passwords.len() >= MOST_PASSWORDS {
                                return Err(UserRuleError::TooManyPasswords);
                            }
                            self.passwords.push(hash);
                        }
                        self.nopass = false;
                    }
                }
            }
        }
        Ok(true)
    }
}

impl User {
    fn new(seen: SessionUser, login: UserLogin) -> User {
        let mut user = User { seen: Arc::new(seen), login, weight: 0, shown_bytes: 0 };
        let rules = user.seen.rights.describe();
        user.weight = weight::of_user(&user.seen.name, user.login.passwords.len()) + weight::of_rules(&[&rules]);
        user.shown_bytes = user.describe().len();
        user
    }

    fn lets_anybody_do_all(&self) -> bool {
        self.login.enabled && self.login.nopass && self.seen.rights.parts().any(|it| Rights::all().parts().eq([it]))
    }

    /// About the length of the user's line in `ACL LIST`.
    pub(crate) fn shown_bytes(&self) -> usize {
        self.shown_bytes
    }

    /// Redis's words for how the user may log in.
    pub(crate) fn flags(&self) -> impl Iterator<Item = &'static str> + Clone {
        let login = &self.login;
        let sanitize = if login.skip_sanitize { "skip-sanitize-payload" } else { "sanitize-payload" };
        let enabled = if login.enabled { "on" } else { "off" };
        [Some(enabled), login.nopass.then_some("nopass"), Some(sanitize)].into_iter().flatten()
    }

    /// The hashes of the passwords, in hexadecimal digits.
    pub(crate) fn hashes(&self) -> impl ExactSizeIterator<Item = String> {
        self.login.passwords.iter().map(PasswordHash::text)
    }

    /// The user as in `ACL LIST` and in the file.
    pub(crate) fn describe(&self) -> Vec<u8> {
        let mut line = format!("user {} ", self.seen.name);
        self.flags().for_each(|flag| line += &format!("{flag} "));
        self.hashes().for_each(|hash| line += &format!("#{hash} "));
        [line.as_bytes(), &self.seen.rights.describe()].concat()
    }

    /// The user with these rules applied; all of them, or none.
    fn changed(&self, rules: &[&[u8]]) -> Result<User, UserError> {
        let (mut login, mut rights) = (self.login.clone(), self.seen.rights.clone());
        for rule in whole_rules(rules)?.iter().filter(|rule| !rule.is_empty()) {
            let mut apply = || -> Result<(), UserRuleError> {
                if rule.eq_ignore_ascii_case(b"reset") {
                    (login, rights) = (UserLogin::default(), Rights::default());
                } else if !login.apply(rule)? {
                    rights.apply(rule)?;
                }
                Ok(())
            };
            apply().map_err(|why| UserError::Rule(shown_rule(rule), why))?;
        }
        let (id, name) = (self.seen.id, self.seen.name.clone());
        let user = User::new(SessionUser { id, name, rights }, login);
        if user.shown_bytes > MOST_RULES { Err(UserError::TooLong) } else { Ok(user) }
    }
}

/// Joins the words of a selector that came as several arguments: `(+get`, `~a)`.
pub(crate) fn whole_rules<'a>(rules: &[&'a [u8]]) -> Result<Vec<Cow<'a, [u8]>>, UserError> {
    let mut whole: Vec<Cow<'a, [u8]>> = Vec::new();
    let mut open: Option<Vec<u8>> = None;
    for &rule in rules {
        match &mut open {
            None if rule.starts_with(b"(") && !rule.ends_with(b")") => open = Some(rule.to_vec()),
            None => whole.push(rule.into()),
            Some(begun) => {
                begun.push(b' ');
                begun.extend_from_slice(rule);
                if rule.ends_with(b")") {
                    whole.extend(open.take().map(Cow::Owned));
                }
            }
        }
    }
    match open {
        None => Ok(whole),
        Some(begun) => Err(UserError::Parenthesis(shown_rule(begun.split(|&c| c == b' ').next().unwrap_or_default()))),
    }
}

/// A rule as errors and the log show it: without passwords, also where they do not belong.
pub(crate) fn shown_rule(rule: &[u8]) -> String {
    const SECRET: &[u8] = b">#<!";
    match rule {
        [sign, ..] if SECRET.contains(sign) => format!("{}(redacted)", char::from(*sign)),
        [b'(', inner @ ..] if inner.iter().any(|byte| SECRET.contains(byte)) => "(redacted)".to_owned(),
        // A password without its sign.
        [first, ..] if !b"+-~%&@()".contains(first) && !is_word(rule) => "(redacted)".to_owned(),
        _ => String::from_utf8_lossy(&rule[..rule.len().min(SHOWN)]).into_owned(),
    }
}

/// Whether a rule is one of the plain words.
fn is_word(rule: &[u8]) -> bool {
    const WORDS: &[&str] = &[
        "on",
        "off",
        "nopass",
        "reset",
        "resetpass",
        "resetkeys",
        "resetchannels",
        "allkeys",
        "allchannels",
        "allcommands",
        "nocommands",
        "clearselectors",
        "alldbs",
        "resetdbs",
        "sanitize-payload",
        "skip-sanitize-payload",
    ];
    let databases = rule.strip_prefix(b"db=");
    databases.is_some_and(|list| list.iter().all(|byte| b"0123456789,-".contains(byte)))
        || WORDS.iter().any(|word| rule.eq_ignore_ascii_case(word.as_bytes()))
}

/// All users of the node.
#[derive(Clone, Debug)]
pub(crate) struct NodeUsers {
    /// Rises with each change; at least 1.
    pub(crate) version: u64,
    next_id: u64,
    by_name: BTreeMap<Box<str>, Arc<User>>,
}

impl NodeUsers {
    /// The users of a node without a file: `default` may do everything, and needs this password, if any.
    pub(crate) fn new(password: Option<&[u8]>) -> NodeUsers {
        let mut users = NodeUsers { version: 1, next_id: 0, by_name: BTreeMap::new() };
        let login = UserLogin { enabled: true, nopass: true, ..UserLogin::default() };
        users.insert(DEFAULT_USER, login, Rights::all());
        users.set_password(password);
        users
    }

    fn insert(&mut self, name: &str, login: UserLogin, rights: Rights) {
        self.next_id += 1;
        let seen = SessionUser { id: self.next_id, name: name.into(), rights };
        self.by_name.insert(name.into(), Arc::new(User::new(seen, login)));
    }

    /// Changes the password of `default`; `None` asks for none.
    fn set_password(&mut self, password: Option<&[u8]>) {
        if let Some(user) = self.by_name.get_mut(DEFAULT_USER) {
            let login = &mut Arc::make_mut(user).login;
            let forms = password.into_iter().chain(password.and_then(text::password::meant));
            login.passwords = forms.map(PasswordHash::of).collect();
            login.nopass = password.is_none();
        }
    }

    /// These users before a change.
    fn next(&self) -> NodeUsers {
        NodeUsers { version: self.version + 1, ..self.clone() }
    }

    /// The users after `CONFIG SET requirepass`.
    pub(crate) fn with_password(&self, password: Option<&[u8]>) -> NodeUsers {
        warn_of_surroundings(password);
        let mut next = self.next();
        next.set_password(password);
        next
    }

    /// The users after `ACL SETUSER`. Together they may take `most_bytes` of memory; a change that takes no more than
    /// before is possible beyond that.
    pub(crate) fn with(&self, name: &[u8], rules: &[&[u8]], most_bytes: usize) -> Result<NodeUsers, UserError> {
        let name = valid_name(name)?;
        // Rules may repeat or undo each other, so the exact length is known only when they are applied.
        let of_rights = rules.iter().filter(|rule| !rule.starts_with(b">") && !rule.starts_with(b"<"));
        if of_rights.map(|rule| rule.len()).sum::<usize>() > MOST_GIVEN_RULES {
            return Err(UserError::TooLong);
        }
        let had = self.by_name.get(name).map_or(0, |user| user.weight);
        let room = had + most_bytes.saturating_sub(self.all().map(|user| user.weight).sum());
        if weight::of_rules(rules) > room {
            return Err(UserError::NoRoom(most_bytes));
        }
        let mut next = self.next();
        if !next.by_name.contains_key(name) {
            if next.by_name.len() >= MOST_USERS {
                return Err(UserError::TooMany);
            }
            next.insert(name, UserLogin::default(), Rights::default());
        }
        if let Some(user) = next.by_name.get_mut(name) {
            *user = Arc::new(user.changed(rules)?);
            if user.weight > room {
                return Err(UserError::NoRoom(most_bytes));
            }
        }
        Ok(next)
    }

    /// The users after `ACL DELUSER`, and how many were deleted.
    pub(crate) fn without(&self, names: &[&[u8]]) -> Result<(NodeUsers, usize), UserError> {
        if names.contains(&DEFAULT_USER.as_bytes()) {
            return Err(UserError::Default);
        }
        let mut next = self.next();
        names.iter().filter_map(|name| std::str::from_utf8(name).ok()).for_each(|name| drop(next.by_name.remove(name)));
        let deleted = self.by_name.len() - next.by_name.len();
        Ok((next, deleted))
    }

    /// The user with that name.
    pub(crate) fn get(&self, name: &[u8]) -> Option<&User> {
        Some(self.by_name.get(std::str::from_utf8(name).ok()?)?)
    }

    /// All users, by name.
    pub(crate) fn all(&self) -> impl ExactSizeIterator<Item = &User> {
        self.by_name.values().map(|user| &**user)
    }

    /// The present state of a user that a session has seen; of `default`, if `None`. `None` if it was deleted.
    pub(crate) fn present(&self, known: Option<&SessionUser>) -> Option<&Arc<SessionUser>> {
        if known.is_some_and(|known| known.id == shared::RECOVERING.id) {
            return Some(&shared::RECOVERING);
        } else if known.is_some_and(|known| known.id == sentinel::AT_SENTINEL.id) {
            return Some(&sentinel::AT_SENTINEL);
        }
        let name = known.map_or(DEFAULT_USER, |known| &known.name);
        let user = &self.by_name.get(name)?.seen;
        known.is_none_or(|known| known.id == user.id).then_some(user)
    }

    /// The user, if the password is right and the user may log in.
    pub(crate) fn login(&self, name: &[u8], password: &[u8]) -> Option<Arc<SessionUser>> {
        // The password is hashed even for an unknown user, so that the time reveals nothing.
        let hash = PasswordHash::of(password);
        let user = self.get(name)?;
        let is_his = user.login.passwords.iter().fold(Choice::from(0), |found, known| found | known.0.ct_eq(&hash.0));
        (user.login.enabled && (bool::from(is_his) || user.login.nopass)).then(|| user.seen.clone())
    }

    /// The user whom a certificate with these names is for: the first name that a user has. A user who is off comes
    /// back as an error, so that nobody gets in as `default` instead.
    pub(crate) fn certified(&self, names: &[String]) -> Option<Result<Arc<SessionUser>, Box<str>>> {
        let user = names.iter().find_map(|name| self.get(name.as_bytes()))?;
        Some(if user.login.enabled { Ok(user.seen.clone()) } else { Err(user.seen.name.clone()) })
    }

    /// Whether anybody can log in, with a password or also by certificate.
    pub(crate) fn can_log_in(&self, by_certificate: bool) -> bool {
        let can = |login: &UserLogin| login.enabled && (by_certificate || login.nopass || !login.passwords.is_empty());
        self.by_name.values().any(|user| can(&user.login))
    }

    /// What `CONFIG GET` shows as `requirepass`, if the cluster has the user `default`.
    pub(crate) fn shown_password(&self) -> &'static str {
        if self.by_name.get(DEFAULT_USER).is_some_and(|user| user.login.nopass) { "" } else { "(redacted)" }
    }

    /// Whether this is one of the passwords of `default`, whether or not that user is on.
    pub(crate) fn is_password_of_default(&self, password: &[u8]) -> bool {
        self.by_name.get(DEFAULT_USER).is_some_and(|user| user.login.passwords.contains(&PasswordHash::of(password)))
    }

    /// Whether there is anything that a client may not do without a login.
    pub(crate) fn keep_strangers_out(&self) -> bool {
        self.by_name.get(DEFAULT_USER).is_none_or(|user| !user.lets_anybody_do_all())
    }

    /// Whether a new connection must log in.
    pub(crate) fn need_login(&self) -> bool {
        self.by_name.get(DEFAULT_USER).is_none_or(|user| !(user.login.enabled && user.login.nopass))
    }
}

/// Says so if `requirepass` contains what an editor or a shell may have added.
fn warn_of_surroundings(password: Option<&[u8]>) {
    if let Some(what) = password.and_then(text::password::suspicion) {
        let effect = match password.and_then(text::password::meant) {
            Some(_) => "it works as it is written, and without the blanks, marks and quotes around it",
            None => "clients must send that too",
        };
        tracing::warn!("the password of `requirepass` {what}: {effect}; remove it unless it is meant");
    }
}

fn valid_name(name: &[u8]) -> Result<&str, UserError> {
    if name.len() > LONGEST_NAME {
        return Err(UserError::LongName);
    }
    let name = std::str::from_utf8(name).map_err(|_| UserError::Name)?;
    if name.is_empty() || has_spaces(name.as_bytes()) { Err(UserError::Name) } else { Ok(name) }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The users after `ACL SETUSER` with these words.
    pub(crate) fn set(users: &NodeUsers, line: &str) -> Result<NodeUsers, UserError> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        users.with(words[0], &words[1..], 1 << 20)
    }

    fn shown(users: &NodeUsers, name: &str) -> String {
        String::from_utf8(users.get(name.as_bytes()).unwrap().describe()).unwrap()
    }

    #[test]
    fn a_user_logs_in_with_any_of_his_passwords_while_he_is_on() {
        let mut users = NodeUsers::new(None);
        let mut may = |change: &str, password: &[u8]| {
            users = set(&users, change).unwrap();
            users.login(b"ann", password).is_some()
        };
        assert!(!may("ann >one", b"one"), "new users are off");
        assert!(may("ann on", b"one"));
        assert!(may("ann >two", b"one") && may("ann", b"two") && !may("ann", b"three"));
        assert!(!may("ann <one", b"one") && may("ann", b"two"));
        assert!(may("ann nopass", b"whatever"));
        assert!(!may("ann resetpass", b"whatever"));
        let hash = "#2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";
        assert!(may(&format!("ann {hash}"), b"foo"));
        assert!(!may("ann reset", b"foo"));
        assert!(users.login(b"nobody", b"").is_none());
    }

    #[test]
    fn a_certificate_logs_in_the_first_user_whom_it_names_unless_he_is_off() {
        let users = set(&set(&NodeUsers::new(None), "ann on").unwrap(), "bob off").unwrap();
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let found = |list: &[&str]| users.certified(&names(list)).map(|user| user.map(|user| user.name.clone()));
        assert_eq!(found(&["spiffe://x", "ann", "bob"]), Some(Ok("ann".into())));
        assert_eq!(found(&["bob"]), Some(Err("bob".into())));
        assert_eq!(found(&["eve"]), None);
        assert!(users.login(b"ann", b"").is_none(), "no password logs her in");
        assert!(users.without(&[b"default"]).is_err());
    }

    #[test]
    fn requirepass_is_the_password_of_default() {
        let users = NodeUsers::new(Some(b"sesame"));
        assert!(users.need_login() && users.login(b"default", b"sesame").is_some());
        assert!(users.login(b"default", b"x").is_none());
        let open = users.with_password(None);
        assert!(!open.need_login() && open.login(b"default", b"x").is_some());
        assert!(set(&open, "default off").unwrap().need_login());
        assert!(open.version > users.version);
    }

    #[test]
    fn all_rules_apply_or_none() {
        let users = set(&NodeUsers::new(None), "ann on >pw ~a +get").unwrap();
        for (line, error) in [
            (
                "ann -get +nonsense",
                "Error in ACL SETUSER modifier '+nonsense': Unknown command or category name in ACL",
            ),
            ("ann off nonsense", "Error in ACL SETUSER modifier '(redacted)': Syntax error"),
            ("ann <secret", "Error in ACL SETUSER modifier '<(redacted)': The password you are trying to remove from"),
            ("ann #secret", "Error in ACL SETUSER modifier '#(redacted)': The password hash must be exactly 64"),
            ("ann (+get >secret)", "Error in ACL SETUSER modifier '(redacted)': Syntax error"),
            ("ann (+get", "Unmatched parenthesis in acl selector starting at '(+get'."),
            ("a\tb on", "Usernames can't contain spaces or null characters"),
        ] {
            let refused = set(&users, line).expect_err(line).to_string();
            assert!(refused.starts_with(error), "{refused}");
            assert!(!refused.contains("secret"), "{refused}");
        }
        let many: String = (0..).map(|n| format!(" ~{}{n}", "k".repeat(500))).take(200).collect();
        assert_eq!(set(&users, &format!("ann{many}")).err(), Some(UserError::TooLong));
    }

    #[test]
    fn users_beyond_their_memory_do_not_grow_but_can_be_changed() {
        let users = set(&NodeUsers::new(None), "ann on >old ~a:* ~b? +get").unwrap();
        let change = |name: &[u8], rules: &str| {
            users.with(name, &rules.split(' ').map(str::as_bytes).collect::<Vec<_>>(), 1).map(|_| ())
        };
        for rules in ["off", ">new", "-@all", "reset", "reset on >new ~a:* ~b? +get"] {
            assert_eq!(change(b"ann", rules), Ok(()), "{rules}");
        }
        assert_eq!([change(b"ann", "~c:*"), change(b"bob", "on")], [const { Err(UserError::NoRoom(1)) }; 2]);
    }

    #[test]
    fn a_user_is_shown_as_redis_shows_him() {
        let mut users = NodeUsers::new(None);
        assert_eq!(shown(&users, "default"), "user default on nopass sanitize-payload ~* &* +@all");
        users = set(&users, "ann").unwrap();
        assert_eq!(shown(&users, "ann"), "user ann off sanitize-payload resetchannels -@all");
        users = set(&users, "ann reset on >foo (~a +get) ( +set ~b )").unwrap();
        assert_eq!(
            shown(&users, "ann"),
            "user ann on sanitize-payload #2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae \
             resetchannels -@all (~a resetchannels -@all +get) (~b resetchannels -@all +set)"
        );
        let debug = format!("{users:?}");
        assert!(debug.contains("PasswordHash(..)") && !debug.contains("2c26") && !debug.contains("44, 38"), "{debug}");
    }

    #[test]
    fn a_deleted_user_is_another_one_when_he_comes_back() {
        let users = set(&NodeUsers::new(None), "ann on").unwrap();
        let seen = users.get(b"ann").unwrap().seen.clone();
        assert!(set(&users, "ann +get").unwrap().present(Some(&seen)).is_some());
        let (gone, deleted) = users.without(&[b"ann", b"nobody"]).unwrap();
        assert_eq!(deleted, 1);
        assert!(gone.present(Some(&seen)).is_none());
        assert!(set(&gone, "ann on").unwrap().present(Some(&seen)).is_none());
        assert_eq!(users.without(&[b"ann", b"default"]).err(), Some(UserError::Default));
    }

    proptest! {
        #[test]
        fn no_error_repeats_a_password(rules in proptest::collection::vec("\\(?[>#<!][a-z]{0,3}secret\\)?", 1..4)) {
            let words: Vec<&[u8]> = rules.iter().map(String::as_bytes).collect();
            if let Err(error) = NodeUsers::new(None).with(b"ann", &words, 1 << 20) {
                prop_assert!(!error.to_string().contains("secret"), "{}", error);
            }
        }
    }
}
