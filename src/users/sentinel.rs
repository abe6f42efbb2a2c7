//! The login of the port for Sentinel clients. Its one user is none of the node's: no `ACL` command concerns it.
//!
//! Not here: which commands that port has (the property `of_sentinel` in the table).

use std::sync::{Arc, LazyLock};

use gridkv_engine::command::rights::Rights;
use gridkv_net::request::SessionUser;
use gridkv_net::text::password;
use subtle::ConstantTimeEq;

use super::PasswordHash;
use crate::config::Secret;

pub(crate) static AT_SENTINEL: LazyLock<Arc<SessionUser>> =
    LazyLock::new(|| Arc::new(SessionUser { id: u64::MAX - 1, name: "(sentinel)".into(), rights: Rights::all() }));

/// That user, if the port has this password or none. Any name will do, so clients can keep the one that they have.
pub(crate) fn login(wanted: Option<&Secret>, given: &[u8]) -> Option<Arc<SessionUser>> {
    let is_given = |wanted: &Secret| {
        let mut forms = [Some(wanted.as_bytes()), password::meant(wanted.as_bytes())].into_iter().flatten();
        forms.any(|form| PasswordHash::of(form).0.ct_eq(&PasswordHash::of(given).0).into())
    };
    wanted.is_none_or(is_given).then(|| AT_SENTINEL.clone())
}
