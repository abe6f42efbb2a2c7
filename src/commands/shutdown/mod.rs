//! `CLUSTER GRIDKV SHUTDOWN`: the node that was asked stops all members at once.
//!
//! It asks each member what ends with it, and refuses unless the operator has agreed to that. Then it orders those that
//! have answered to stop. The calls use the links between nodes, so they reach nodes without a port for clients. The
//! map does not change, so no voter is needed.
//!
//! Not here: the calls ([`crate::cluster::shutdown_calls`]), and what the answers mean (`plan`).

mod plan;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use gridkv_engine::hash::ShardId;
use serde_json::Value;

use crate::clock::random_seed;
use crate::cluster::shutdown_calls::{ShutdownAnswers, ShutdownCall, ShutdownMail, ShutdownReport};
use crate::commands::view::seen;
use crate::commands::{Refused, word};
use crate::cores::gather::{STOPPING, each_core, on_core};
use crate::cores::{CoreRc, Counted, spawn_counted};
use crate::executor;
use plan::{ShutdownConsent, ShutdownPlan};

/// How long a member may take to answer.
const ANSWER: Duration = Duration::from_secs(3);
/// Time between two copies of a call.
const REPEAT: Duration = Duration::from_millis(50);

const NO_MEMBER: &str = "ERR this node is not a member of its cluster: ask another one";

/// Says what a shutdown would do.
pub(super) async fn cost(core: &CoreRc) -> Result<Value, Refused> {
    on_first_core(core, None).await
}

/// Stops the cluster. `words` follow `SHUTDOWN`.
pub(super) async fn order(core: &CoreRc, words: &[&[u8]]) -> Result<Value, Refused> {
    if !words.iter().all(|given| word(given, "yes") || word(given, "force")) {
        return Err("ERR syntax error: CLUSTER GRIDKV SHUTDOWN [YES] [FORCE]".into());
    }
    let has = |name| words.iter().any(|given| word(given, name));
    on_first_core(core, Some(ShutdownConsent { to_cost: has("yes"), to_leave_out: has("force") })).await
}

/// Conducts in a task of its own, which ends its work if the client leaves.
async fn on_first_core(core: &CoreRc, consent: Option<ShutdownConsent>) -> Result<Value, Refused> {
    let work = async move |core: &CoreRc| -> Result<Value, Refused> {
        let id = random_seed();
        if !with_mail(core, |mail| mail.begin(id)) {
            return Err("ERR this node is busy with another shutdown: try again in a moment".into());
        }
        let reply = conduct(core, id, consent).await;
        with_mail(core, ShutdownMail::finish);
        reply
    };
    on_core(core, 0, move |core| spawn_counted(core, work)).await.ok_or(STOPPING)?.await.map_err(|_| STOPPING)?
}

/// Without a consent it only asks.
async fn conduct(core: &CoreRc, id: u64, consent: Option<ShutdownConsent>) -> Result<Value, Refused> {
    let plan = make_plan(core, id).await?;
    let Some(consent) = consent else { return Ok(plan.describe(None)) };
    plan.check(consent)?;
    if let Some(cost) = plan.cost() {
        tracing::warn!(order = "shutdown", "{cost}");
    }
    let (began, mut stopping) = (Instant::now(), BTreeSet::new());
    while plan.answered().any(|no| !stopping.contains(&no)) && began.elapsed() < ANSWER {
        let unconfirmed = plan.answered().filter(|no| !stopping.contains(no));
        unconfirmed.for_each(|no| core.call_member(no, &ShutdownCall::Stop { id, to: no.0 }));
        stopping = next_answers(core).await.stopping;
    }
    Ok(plan.describe(Some(&stopping)))
}

/// Asks all members, also those that join meanwhile, and waits for those that can answer.
async fn make_plan(core: &CoreRc, id: u64) -> Result<ShutdownPlan, Refused> {
    let (began, mut answers) = (Instant::now(), ShutdownAnswers::default());
    while !core.stopping() {
        let view = seen(core).filter(|view| view.map.present().any(|member| member.no == view.me)).ok_or(NO_MEMBER)?;
        let plan = ShutdownPlan::new(&view.map, &answers.reports);
        if began.elapsed() >= ANSWER || !plan.silent().any(|no| no == view.me || view.alive.contains(&no)) {
            return Ok(plan);
        }
        plan.silent().for_each(|no| core.call_member(no, &ShutdownCall::Ask { id }));
        answers = next_answers(core).await;
    }
    Err(STOPPING.into())
}

async fn next_answers(core: &CoreRc) -> ShutdownAnswers {
    executor::sleep(REPEAT).await;
    with_mail(core, |mail| mail.answers.clone())
}

/// Tells the conductors that have asked what ends with this node. Runs on core 0.
pub(crate) async fn report(core: CoreRc) {
    let _working = Counted::new(&core);
    let shards = seen(&core).map(|view| plan::counted_here(&view)).unwrap_or_default();
    let count = move |core: &CoreRc| {
        let store = &core.state.borrow().store;
        let own = shards.iter().filter(|shard| store.owned().contains(*shard));
        (store.len(), own.map(|shard| store.count_in(ShardId(*shard), None)).sum::<u64>())
    };
    let counts = each_core(&core, count).await;
    let report = ShutdownReport {
        held: counts.iter().map(|(held, _)| held).sum(),
        counted: counts.iter().map(|(_, counted)| counted).sum(),
        is_embedded: !core.state.borrow().settings.config.is_whole_process,
    };
    for (conductor, id) in with_mail(&core, ShutdownMail::take_askers) {
        core.call_member(conductor, &ShutdownCall::Report { id, report });
    }
}

fn with_mail<T: Default>(core: &CoreRc, look: impl FnOnce(&mut ShutdownMail) -> T) -> T {
    core.control.borrow_mut().as_mut().map(|control| look(&mut control.shutdown)).unwrap_or_default()
}
