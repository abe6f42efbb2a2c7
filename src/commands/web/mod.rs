//! Answers the calls of the web page, and decides who gets users' data.
//!
//! Anybody gets the `overview` and the graphs. The `details` need a user: that of a login, or `default` if the same
//! request could be that user at the client port, and both this port and the request's `Host` are on loopback.
//!
//! Not here: routes and headers (`clients/http/web.rs`). `clients/http/assets/api.d.ts` has the shapes of the JSON.

mod details;
mod overview;

use std::sync::Arc;
use std::time::{Duration, Instant};

use data_encoding::HEXLOWER;
use gridkv_engine::database::Database;
use gridkv_net::request::{AccessRefusal, RefusalContext, RefusalKind, SessionUser};
use serde_json::json;

use crate::clients::http::connection::WebQuestion;
use crate::clients::http::logins;
use crate::clients::http::web::{self, WebCall, WebReply};
use crate::cores::CoreRc;
use crate::executor;
use crate::users::address::{ClientAddress, ClientLabel};

/// The pause after a refused login, here and on a connection of a client.
pub(super) const AFTER_REFUSED_LOGIN: Duration = Duration::from_millis(100);

const WRONG_LOGIN: &str = "Wrong name or password, or the user is off or has no password.\n";
const NO_LOGIN: &str = "Log in to see keys, commands and clients.\n";

/// The whole HTTP reply.
pub(super) async fn answer(core: CoreRc, question: WebQuestion) -> Vec<u8> {
    let WebQuestion { request, call, is_local, from, is_encrypted } = question;
    let (shared, now) = (&core.topology.web, Instant::now());
    let json = match call {
        WebCall::State { after } => {
            let overview = shared.overview.get(now, overview::gather(&core)).await;
            let points = serde_json::to_string(&shared.timeline.after(after)).expect("numbers are JSON");
            let is_open = guest(&core, is_local).is_some();
            Ok(format!(r#"{{"overview":{overview},"points":{points},"is_open":{is_open}}}"#))
        }
        WebCall::Details { token } => {
            let user = match token {
                Some(token) => shared.logins.load().user(now, &token, &core.state.borrow().users),
                None => guest(&core, is_local),
            };
            match user {
                Some(user) => Ok(details::seen_by(&*shared.details.get(now, details::gather(&core)).await, &user)),
                None => Err(NO_LOGIN),
            }
        }
        WebCall::Login { name, password } => {
            let token = log_in(&core, &name, &password, &from);
            if token.is_none() {
                executor::sleep(AFTER_REFUSED_LOGIN).await;
            } else if !is_encrypted && let Some(connections) = &*core.connections.borrow() {
                connections.note_plain_login(&from);
            }
            token.map(|token| json!({ "token": token }).to_string()).ok_or(WRONG_LOGIN)
        }
        WebCall::Logout { token } => {
            shared.logins.rcu(|logins| logins.without(&token));
            Ok("{}".to_owned())
        }
    };
    let mut out = Vec::new();
    let reply = match &json {
        Ok(json) => WebReply::Json(json),
        Err(why) => WebReply::NeedsLogin(why),
    };
    web::respond(&request, reply, &mut out);
    out
}

/// The user of a request without a login, if it has one.
fn guest(core: &CoreRc, is_local: bool) -> Option<Arc<SessionUser>> {
    let state = core.state.borrow();
    let config = &state.settings.config;
    let is_on_loopback = config.http.is_some_and(|addr| addr.ip().to_canonical().is_loopback());
    // A Unix socket admits only some users of the machine, and this port cannot tell them apart.
    let is_open = config.listen.is_some() && !state.users.need_login();
    state.users.present(None).filter(|_| is_local && is_on_loopback && is_open).cloned()
}

/// Returns the token of a new login. A refusal is recorded like one of `AUTH`.
fn log_in(core: &CoreRc, name: &[u8], password: &[u8], from: &ClientAddress) -> Option<String> {
    let state = &mut *core.state.borrow_mut();
    let Some(user) = logins::admitted(&state.users, name, password) else {
        let (kind, context) = (RefusalKind::Login, RefusalContext::Alone);
        let client = ClientLabel { id: 0, addr: from.clone(), name: String::new(), since: None };
        state.deny((&client, Database::FIRST), AccessRefusal { kind, context, object: b"HTTP", user: name });
        state.accounts().refuse(None, b"WRONGPASS");
        return None;
    };
    let mut random = [0; 32];
    getrandom::fill(&mut random).expect("the system has random numbers");
    let token = HEXLOWER.encode(&random);
    core.topology.web.logins.rcu(|logins| logins.with(Instant::now(), token.as_bytes(), user));
    Some(token)
}
