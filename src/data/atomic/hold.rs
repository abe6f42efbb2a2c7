//! Holds: one core has siblings stop between two turns, and run only its jobs until it releases them.
//!
//! All are held before the work begins, and released together, so it is one step at one time for everybody else. Only
//! the core with the node's one permit may hold, so no two wait for each other.
//!
//! Not here: the permit (`coordinate/holds.rs`), and joint changes on disk ([`crate::data::keep`]).

use std::any::Any;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use gridkv_engine::Millis;
use gridkv_net::request::KeyPlacement;

use super::{AtomicWork, WorkHalt, WorkPart};
use crate::data::CoreState;
use crate::data::keep::JointMoment;
use crate::data::run::{CallSender, Runner};
use crate::data::terms::ReplyTerms;
use crate::users::address::ClientLabel;

/// How long a core looks for the next message before it sleeps.
const SPIN: Duration = Duration::from_micros(50);
pub(crate) const CORE_LOST: &str =
    "UNKNOWN a core has stopped or failed during this command; a part may have been done: read to find out";

type JobResult = Box<dyn Any + Send>;
type HeldJob = Box<dyn FnOnce(&mut WorkPart<'_>) -> Option<JobResult> + Send>;

enum HoldOrder {
    Begin {
        now: Millis,
        is_limited: bool,
        work_bytes: usize,
        client: Arc<ClientLabel>,
    },
    Run(HeldJob),
    End(Option<JointMoment>),
    /// The sender is told when the log has what the work has read and written.
    Release(Option<oneshot::Sender<()>>),
}

/// The end of a hold that a sibling gets.
pub(crate) struct HoldRequest {
    orders: Receiver<HoldOrder>,
    results: Sender<JobResult>,
}

impl HoldRequest {
    /// Runs jobs until the hold ends.
    pub(crate) fn serve(self, state: &mut CoreState) {
        let _ = self.results.send(Box::new(()));
        loop {
            let mut order = receive(&self.orders);
            if let Some(HoldOrder::Begin { now, is_limited, work_bytes, client }) = order {
                let budget = is_limited.then(|| state.mesh.budget().clone());
                let runner = Runner { now, sender: CallSender::Known(&client), ..state.runner() };
                let mut part = WorkPart::new(runner, ReplyTerms::new(budget.as_ref(), false), work_bytes);
                order = loop {
                    match receive(&self.orders) {
                        Some(HoldOrder::Run(job)) => _ = job(&mut part).map(|result| self.results.send(result)),
                        other => break other,
                    }
                };
            }
            match order {
                Some(HoldOrder::End(joint)) => state.keep_joint(joint),
                Some(HoldOrder::Release(Some(logged))) => return state.logging.push(logged),
                _ => return,
            }
        }
    }
}

fn receive<T>(from: &Receiver<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        match from.try_recv() {
            Err(TryRecvError::Empty) if began.elapsed() < SPIN => std::hint::spin_loop(),
            Err(TryRecvError::Empty) => return from.recv().ok(),
            other => return other.ok(),
        }
    }
}

/// The siblings that one core holds. Dropping it releases them, and undoes their open attempts.
pub(crate) struct HeldCores<'a> {
    pub(super) owners: &'a KeyPlacement,
    pub(super) here: usize,
    /// Gives a request to a sibling.
    summon: &'a dyn Fn(usize, HoldRequest),
    links: Vec<Option<(Sender<HoldOrder>, Receiver<JobResult>)>>,
    /// The first core that may have changed a key, and whether another one may have, too.
    writers: (Option<usize>, bool),
}

impl<'a> HeldCores<'a> {
    pub(crate) fn new(owners: &'a KeyPlacement, here: usize, summon: &'a dyn Fn(usize, HoldRequest)) -> HeldCores<'a> {
        let links = (0..owners.cores()).map(|_| None).collect();
        HeldCores { owners, here, summon, links, writers: (None, false) }
    }

    /// Waits until these cores are held. False if one has ended: the node is stopping.
    pub(crate) fn hold(&mut self, is_needed: impl Fn(usize) -> bool) -> bool {
        let is_new = |core: &usize| *core != self.here && self.links[*core].is_none() && is_needed(*core);
        let cores: Vec<usize> = (0..self.links.len()).filter(is_new).collect();
        for &core in &cores {
            let ((tell, orders), (results, hear)) = (channel(), channel());
            (self.summon)(core, HoldRequest { orders, results });
            self.links[core] = Some((tell, hear));
        }
        cores.into_iter().all(|core| self.result::<()>(core).is_ok())
    }

    /// Has the held cores begin their parts.
    pub(crate) fn begin_work(&self, work: &AtomicWork, now: Millis) {
        let (is_limited, work_bytes) = (work.is_limited, work.packed.len());
        let begin = || HoldOrder::Begin { now, is_limited, work_bytes, client: work.client.clone() };
        self.links.iter().flatten().for_each(|(orders, _)| _ = orders.send(begin()));
    }

    /// Has a sibling begin a job. Take its [result](HeldCores::result) before that of the next one.
    pub(super) fn begin<T: Send + 'static>(
        &mut self,
        core: usize,
        job: impl FnOnce(&mut WorkPart<'_>) -> T + Send + 'static,
    ) {
        let (orders, _) = self.links[core].as_ref().expect("the cores of the work are held");
        let _ = orders.send(HoldOrder::Run(Box::new(|part| Some(Box::new(job(part))))));
    }

    pub(super) fn result<T: 'static>(&self, core: usize) -> Result<T, WorkHalt> {
        let result = self.links[core].as_ref().and_then(|(_, results)| receive(results)?.downcast().ok());
        result.map(|result| *result).ok_or_else(|| WorkHalt::Error(CORE_LOST.into()))
    }

    pub(super) fn tell_all(&self, job: impl FnOnce(&mut WorkPart<'_>) + Copy + Send + 'static) {
        self.links.iter().flatten().for_each(|(orders, _)| _ = orders.send(HoldOrder::Run(without_result(job))));
    }

    pub(super) fn note_write(&mut self, core: usize) {
        self.writers.1 |= *self.writers.0.get_or_insert(core) != core;
    }

    /// Whether the work may have changed a key.
    #[cfg_attr(not(feature = "lua"), expect(dead_code))]
    pub(super) fn has_written(&self) -> bool {
        self.writers.0.is_some()
    }

    /// Has the held cores end their parts. Further work may follow.
    pub(crate) fn end_work(&mut self, state: &mut CoreState) {
        let (_, is_joint) = std::mem::take(&mut self.writers);
        // Each log gets the number, or none does.
        let joint = (state.kept.is_some() && is_joint && self.hold(|_| true)).then(JointMoment::now);
        state.keep_joint(joint);
        self.links.iter().flatten().for_each(|(orders, _)| _ = orders.send(HoldOrder::End(joint)));
    }

    /// Ends the hold. Returns what must be awaited, besides this core's own log, before a reply leaves.
    pub(crate) fn release(self, state: &CoreState) -> Vec<oneshot::Receiver<()>> {
        let is_kept = state.kept.is_some();
        let release = |(orders, _): (Sender<HoldOrder>, _)| {
            let (tell, told) = is_kept.then(oneshot::channel).unzip();
            let _ = orders.send(HoldOrder::Release(tell));
            told
        };
        self.links.into_iter().flatten().filter_map(release).collect()
    }
}

fn without_result(job: impl FnOnce(&mut WorkPart<'_>) + Send + 'static) -> HeldJob {
    Box::new(|part| {
        job(part);
        None
    })
}
