//! Answers the questions of connections: starts a task for each, on the core of the connection.

use std::future::Future;
use std::panic::AssertUnwindSafe;

use futures_lite::FutureExt;
use futures_lite::future::{yield_now, zip};
use gridkv_net::ring::ConnId;

use crate::clients::http::{self, Content, HttpRequest, Page};
use crate::clients::{About, Question};
use crate::commands::{self, batch, health, readiness, restart, web};
use crate::cores::gather::each_core;
use crate::cores::{CoreRc, Counted};
use crate::executor;
use crate::metrics::NodeMetrics;

/// Starts the task that answers a question.
pub(crate) fn answer(core: &CoreRc, question: Question) {
    let Question { conn, slot, about } = question;
    match about {
        About::Command { caller, spec, args } => {
            let own = core.clone();
            answer_in_turn(core, conn, slot, async move {
                let reply = commands::answer(own.clone(), caller, spec, args).await.bytes;
                if !reply.starts_with(b"-") {
                    super::new_rules::await_earlier_requests(&own, spec).await;
                }
                if commands::is_paced_by_client(spec) {
                    own.connections.borrow_mut().iter_mut().for_each(|connections| connections.end_wait(conn));
                }
                reply
            });
        }
        About::Batch(caller, calls) => batch::answer(core, conn, caller, calls),
        About::RefusedLogin(text) => answer_later(core, conn, slot, refused_login(text)),
        About::Page(request) => answer_later(core, conn, slot, page(core.clone(), request)),
        About::Web(question) => answer_later(core, conn, slot, web::answer(core.clone(), *question)),
    }
}

fn answer_later(core: &CoreRc, conn: ConnId, slot: u32, work: impl Future<Output = Vec<u8>> + 'static) {
    executor::spawn_later(answering(core, conn, slot, work));
}

/// As [`answer_later`], but only a few such tasks begin between two turns of the core. Otherwise thousands of them
/// would run before the links get the next one.
fn answer_in_turn(core: &CoreRc, conn: ConnId, slot: u32, work: impl Future<Output = Vec<u8>> + 'static) {
    let (task, core) = (answering(core, conn, slot, work), core.clone());
    executor::spawn_later(async move {
        let permit = core.starts.take().await;
        let hold = async move {
            yield_now().await;
            drop(permit);
        };
        zip(task, hold).await;
    });
}

/// Makes the answer to `slot` of `conn`. If that panics, the answer is an error.
fn answering<F>(core: &CoreRc, conn: ConnId, slot: u32, work: F) -> impl Future<Output = ()> + use<F>
where
    F: Future<Output = Vec<u8>>,
{
    let (core, work) = (core.clone(), Box::pin(work));
    let counted = Counted::new(&core);
    async move {
        let _counted = counted;
        let bytes = AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|_| commands::after_panic(&core));
        if let Some(connections) = &mut *core.connections.borrow_mut() {
            connections.made_for_parts(conn, slot, bytes);
        }
        core.kick();
    }
}

/// The error of a refused login, after a pause: nobody can try many passwords on one connection.
async fn refused_login(text: &'static str) -> Vec<u8> {
    executor::sleep(web::AFTER_REFUSED_LOGIN).await;
    format!("-{text}\r\n").into_bytes()
}

async fn page(core: CoreRc, request: HttpRequest) -> Vec<u8> {
    let (text, yes) = match request.page {
        Page::Ready => (String::new(), readiness::probe(&core).await),
        Page::SafeToRestart => match safe_to_restart(&core).await {
            Ok(()) => (String::new(), true),
            Err(why) => (format!("do not restart a node now: {why}\n"), false),
        },
        _ => (metrics_page(&core).await, true),
    };
    let mut out = Vec::new();
    http::respond(&request, Content { text: &text, yes }, &mut out);
    out
}

async fn safe_to_restart(core: &CoreRc) -> Result<(), String> {
    if core.stopping() {
        return Err("this node is stopping".into());
    }
    if core.topology.lifecycle.are_keys_unusable() {
        return Err("this node cannot use the files of its secret or certificate; its log says why".into());
    }
    let Some(view) = commands::view::gather(core).await else {
        return Err("this node is standalone, so its clients have no other node".into());
    };
    restart::safe_to_restart(&view)?;
    restart::members_keep_up(&view, &health::verdict(core, &view).await)
}

async fn metrics_page(core: &CoreRc) -> String {
    let started = core.state.borrow().settings.facts.started;
    let cores = each_core(core, |core| core.metrics()).await;
    let node = NodeMetrics { cores, uptime: started.elapsed() };
    crate::commands::cluster_metrics::render(core, &node).await
}
