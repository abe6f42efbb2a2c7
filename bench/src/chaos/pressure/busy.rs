//! One script or transaction holds the core of a primary for seconds.
//!
//! That node is not dead: no shard gets another primary, the work runs once, its client gets the reply, and the others
//! only wait. The work increments a counter, and is scaled from a short run, so that it fits the machine.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::seq::IndexedRandom;

use super::{pipeline, prepare};
use crate::chaos::WHOLE;
use crate::chaos::probes::key_in;
use crate::chaos::scene::Scene;
use crate::figures::failure::RunFailure;
use crate::load::collections::encoded;
use crate::load::requests::command;
use crate::servers::nodes::NodeProcesses;
use crate::servers::pipeline::{PipelinedLink, ReplyOutline};

/// A run that takes so long shows the speed.
const SAMPLE: Duration = Duration::from_millis(60);
/// Shorter work would cause no failover anyway.
const NOTICED: Duration = Duration::from_millis(700);
/// Members of the set that a transaction sorts again and again.
const MEMBERS: usize = 2500;
/// A transaction may work on 8 million elements. Members with a long common prefix make these take their time.
const MOST_SORTS: u64 = 3000;
const MEMBER_BYTES: usize = 8000;
const SCRIPT: &str = "local runs, sum = redis.call('INCR', KEYS[1]), 0 \
                      for step = 1, ARGV[1] * 50000 do sum = sum + step % 7 end return runs";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LongWork {
    Script,
    Transaction,
}

impl LongWork {
    /// Runs so many units of work on the keys with that hash tag. Returns the counter in the reply, or the error.
    fn run(self, addr: SocketAddr, tag: &str, units: u64) -> Result<i64, String> {
        let (counter, mut requests) = (format!("{{{tag}}}runs"), Vec::new());
        let replies = match self {
            LongWork::Script => {
                command(&["EVAL", SCRIPT, "1", &counter, &units.to_string()].map(str::as_bytes), &mut requests);
                1
            }
            LongWork::Transaction => {
                requests.extend([encoded("MULTI"), encoded(&format!("INCR {counter}"))].concat());
                requests.extend(encoded(&format!("SORT {{{tag}}}set ALPHA LIMIT 0 1")).repeat(units as usize));
                requests.extend(encoded("EXEC"));
                units + 3
            }
        };
        let last_reply = || -> io::Result<(ReplyOutline, Vec<String>)> {
            let mut link = PipelinedLink::connect(addr, WHOLE)?;
            link.send(&requests)?;
            (1..replies).try_for_each(|_| link.receive(|_| {}).map(drop))?;
            link.call(&[])
        };
        match last_reply().map_err(|error| error.to_string())? {
            (ReplyOutline::Number(runs), _) => Ok(runs),
            (ReplyOutline::Error(text), _) => Err(text),
            (_, strings) => strings.first().and_then(|runs| runs.parse().ok()).ok_or(format!("{strings:?}")),
        }
    }

    /// How many units take about that much CPU time of the node `at`, which runs them.
    fn units_for(self, nodes: &NodeProcesses, at: usize, tag: &str, length: Duration) -> Result<u64, RunFailure> {
        let (addr, mut units) = (nodes.clients()[at], 1);
        loop {
            let time = || -> Result<Duration, RunFailure> {
                let before = nodes.cpu_time(at)?;
                self.run(addr, tag, units).map_err(|reply| RunFailure::Refused { addr, reply })?;
                Ok(nodes.cpu_time(at)? - before)
            };
            let took = time()?.min(time()?);
            if took >= SAMPLE {
                return Ok((units as f64 * length.div_duration_f64(took)).ceil() as u64);
            }
            units += units.div_ceil(2);
        }
    }
}

/// A hash tag of a shard whose primary is that node.
fn tag_at(nodes: &NodeProcesses, at: usize) -> Result<String, RunFailure> {
    nodes.wait(WHOLE, at, "is the primary of no shard", || {
        let ((incarnation, _), shards) = (nodes.incarnation(at, at)?, nodes.ask(at, "SHARDS")?);
        let shards = shards.as_array()?;
        Some(key_in(shards.iter().position(|shard| shard["orderer"] == incarnation)?, shards.len()))
    })
}

/// Keeps the core of the node `hit` busy for about that time, by the `nth` kind of work.
pub(in crate::chaos) fn run(scene: &mut Scene<'_>, hit: usize, nth: usize, length: Duration) -> Result<(), RunFailure> {
    let (nodes, work) = (&*scene.nodes, [LongWork::Transaction, LongWork::Script][nth % 2]);
    nodes.wait_until_settled(WHOLE)?;
    let (live, tag) = (nodes.live(), tag_at(nodes, hit)?);
    let through = *live.choose(&mut scene.random).expect("nodes run");
    let addr = nodes.clients()[through];
    let members: String = (0..MEMBERS).map(|member| format!(" {:m>MEMBER_BYTES$}", member * 7919 % MEMBERS)).collect();
    prepare(nodes, through, &[format!("SADD {{{tag}}}set{members}")])?;
    let most = if work == LongWork::Transaction { MOST_SORTS } else { u64::MAX };
    let units = work.units_for(nodes, hit, &tag, length)?.min(most);
    prepare(nodes, through, &[format!("SET {{{tag}}}runs 0")])?;

    let (failovers, began) = (nodes.failovers_from(&live)?, Instant::now());
    let (reply, took, fewest_alive) = std::thread::scope(|threads| {
        let client = threads.spawn(|| (work.run(addr, &tag, units), began.elapsed().as_secs_f64()));
        let mut fewest_alive = live.len() as u64;
        while !client.is_finished() {
            let others = live.iter().filter(|&&at| at != hit).filter_map(|&at| nodes.health(at));
            fewest_alive = others.map(|health| health.alive).fold(fewest_alive, u64::min);
            std::thread::sleep(SAMPLE);
        }
        let (reply, took) = client.join().expect("the client does not panic");
        (reply, took, fewest_alive)
    });
    // Work that runs again on a successor is over by then.
    super::check_recovery(scene);

    let (nodes, findings) = (&*scene.nodes, &mut scene.findings);
    let what = format!("{work:?} at node {hit}, through node {through}");
    findings.check("long work answered", reply == Ok(1), format!("{what}: {reply:?} after {took:.1} s"));
    let least = (length / 2).min(NOTICED).as_secs_f64();
    findings.check("the pressure was real", took >= least, format!("{what}: {took:.1} s, at least {least:.1} s"));
    let runs = pipeline(nodes, through, &[format!("INCRBY {{{tag}}}runs 0"), format!("DEL {{{tag}}}set")]).remove(0);
    findings.check("long work done once", runs == ReplyOutline::Number(1), format!("{what}: {runs:?}"));
    let failovers = nodes.failovers_from(&live)? - failovers;
    let seen = format!("{what}: {failovers} failovers; {fewest_alive} members counted as alive");
    findings.check("busy is not dead", failovers == 0 && fewest_alive == live.len() as u64, seen);
    Ok(())
}
