//! Who is logged in at the web page.
//!
//! A login is a random token that stands for a user. It holds no rights: each request gets those that the user has
//! then. It ends after [`LOGIN_LASTS`] or at a logout, and holds only while the user is on and has the same passwords.
//!
//! A user with `nopass` cannot log in. Such a user is safe only because of where the port for Redis clients is, and the
//! HTTP port may be open to all.

use std::sync::Arc;
use std::time::{Duration, Instant};

use gridkv_net::request::SessionUser;
use sha2::{Digest, Sha256};

use crate::users::{NodeUsers, User};

const LOGIN_LASTS: Duration = Duration::from_secs(12 * 3600);
/// Beyond these, the oldest login ends: of the node, and of one user, who so cannot end those of all others.
const MOST_LOGINS: usize = 1024;
const MOST_OF_A_USER: usize = 64;

/// The logins of a node, the oldest first.
#[derive(Clone, Default)]
pub(crate) struct WebLogins(Vec<WebLogin>);

#[derive(Clone)]
struct WebLogin {
    /// The hash of the token, so that the time of a comparison reveals nothing.
    token: [u8; 32],
    name: Arc<str>,
    /// [`credentials`] at the login.
    credentials: [u8; 32],
    ends: Instant,
}

/// The user, if the password is one of that user's own.
pub(crate) fn admitted<'a>(users: &'a NodeUsers, name: &[u8], password: &[u8]) -> Option<&'a User> {
    users.login(name, password)?;
    users.get(name).filter(|user| user.hashes().len() > 0)
}

/// A hash of who a user is, and how that user may log in.
fn credentials(user: &User) -> [u8; 32] {
    let mut hash = Sha256::new_with_prefix(user.seen.id.to_le_bytes());
    user.flags().for_each(|flag| hash.update(flag));
    user.hashes().for_each(|password| hash.update(password));
    hash.finalize().into()
}

fn hashed(token: &[u8]) -> [u8; 32] {
    Sha256::digest(token).into()
}

impl WebLogins {
    /// These logins and one more.
    pub(crate) fn with(&self, now: Instant, token: &[u8], user: &User) -> WebLogins {
        let mut logins: Vec<WebLogin> = self.0.iter().filter(|login| now < login.ends).cloned().collect();
        let name: Arc<str> = Arc::from(&*user.seen.name);
        let own: Vec<usize> = (0..logins.len()).filter(|&at| logins[at].name == name).collect();
        if own.len() >= MOST_OF_A_USER || logins.len() >= MOST_LOGINS {
            logins.remove(own.first().copied().unwrap_or(0));
        }
        logins.push(WebLogin { token: hashed(token), name, credentials: credentials(user), ends: now + LOGIN_LASTS });
        WebLogins(logins)
    }

    /// These logins after a logout.
    pub(crate) fn without(&self, token: &[u8]) -> WebLogins {
        let token = hashed(token);
        WebLogins(self.0.iter().filter(|login| login.token != token).cloned().collect())
    }

    /// The user for whom a token stands, with the present rights.
    pub(crate) fn user(&self, now: Instant, token: &[u8], users: &NodeUsers) -> Option<Arc<SessionUser>> {
        let token = hashed(token);
        let login = self.0.iter().find(|login| login.token == token && now < login.ends)?;
        let user = users.get(login.name.as_bytes())?;
        (credentials(user) == login.credentials).then(|| user.seen.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(users: &NodeUsers, name: &str, rules: &str) -> NodeUsers {
        users.with(name.as_bytes(), &rules.split(' ').map(str::as_bytes).collect::<Vec<_>>(), 1 << 30).unwrap()
    }

    #[test]
    fn only_a_real_password_admits() {
        let users = set(&set(&NodeUsers::new(None), "ann", "on >pw"), "bob", "off >pw");
        assert!(admitted(&users, b"ann", b"pw").is_some());
        for (name, password) in [("ann", "PW"), ("bob", "pw"), ("eve", "pw"), ("default", ""), ("default", "any")] {
            assert!(admitted(&users, name.as_bytes(), password.as_bytes()).is_none(), "{name} {password}");
        }
    }

    #[test]
    fn a_login_ends_with_its_time_and_with_its_password() {
        let (now, users) = (Instant::now(), set(&NodeUsers::new(None), "ann", "on >pw"));
        let logins = WebLogins::default().with(now, b"t", users.get(b"ann").unwrap());
        assert!(logins.user(now, b"t", &set(&users, "ann", "+@all ~*")).unwrap().rights.is_unlimited());
        assert!(logins.user(now, b"other", &users).is_none());
        assert!(logins.user(now + LOGIN_LASTS, b"t", &users).is_none());
        assert!(logins.without(b"t").user(now, b"t", &users).is_none());
        for rules in ["off", "nopass", "resetpass >new"] {
            assert!(logins.user(now, b"t", &set(&users, "ann", rules)).is_none(), "{rules}");
        }
        let namesake = set(&users.without(&[b"ann"]).unwrap().0, "ann", "on >pw");
        assert!(logins.user(now, b"t", &namesake).is_none());
    }

    #[test]
    fn logins_are_bounded_for_each_user_and_for_all() {
        let (now, mut logins) = (Instant::now(), WebLogins::default());
        for nth in 1..=MOST_LOGINS / MOST_OF_A_USER + 1 {
            let name = format!("u{nth}");
            let users = set(&NodeUsers::new(None), &name, "on >pw");
            for _ in 0..MOST_OF_A_USER + 2 {
                logins = logins.with(now, name.as_bytes(), users.get(name.as_bytes()).unwrap());
            }
            assert_eq!(logins.0.len(), (nth * MOST_OF_A_USER).min(MOST_LOGINS));
            assert!(logins.user(now, name.as_bytes(), &users).is_some());
        }
    }
}
