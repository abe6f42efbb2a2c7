//! `SLOWLOG`, `COMMANDLOG` and `LATENCY`: slow commands of all cores.
//!
//! Each core has its own slow log and latency monitor; the commands here merge copies of them.
//! [`crate::data::run::account`] says which core records a command.
//!
//! `LATENCY HISTOGRAM` covers all calls, slow or not; `metrics/commands.rs` says which ones are timed.

use std::time::Duration;

use gridkv_engine::Millis;
use gridkv_engine::command::{self, Spec};
use gridkv_engine::reply::Reply;
use gridkv_net::mesh::CoreId;

use crate::commands::{Answered, Refused, integer, word};
use crate::cores::gather::{each_core, on_core};
use crate::cores::{CoreRc, Counted};
use crate::executor;
use crate::metrics::latency::{self, EVENTS, Series};
use crate::metrics::slowlog::{self, Slow};
use crate::metrics::{Called, CoreMetrics, NodeMetrics};

/// Entries shown by a plain `SLOWLOG GET`.
const SHOWN: usize = 10;

/// Has a task ask for the addresses and names that this core's slow log lacks, before their clients leave.
pub(crate) fn name_later(core: &CoreRc) {
    let (core, counted) = (core.clone(), Counted::new(core));
    let unnamed = std::mem::take(&mut core.state.borrow_mut().logs.slow.unnamed);
    executor::spawn_later(async move {
        let _counted = counted;
        for (connection, first) in unnamed {
            let client = who(&core, connection).await;
            core.state.borrow_mut().logs.slow.name(connection, first, &client);
        }
    });
}

/// The address and the name of a connection; both are empty if it has ended.
async fn who(core: &CoreRc, (of, conn): (CoreId, u64)) -> (String, String) {
    let who = on_core(core, of.index(), move |core| core.connections.borrow_mut().as_mut()?.who(conn));
    who.await.flatten().unwrap_or_default()
}

/// How many entries a `GET` asks for.
fn count_of(args: &[&[u8]]) -> Result<usize, Refused> {
    const REFUSAL: &str = "ERR count should be greater than or equal to -1";
    if args.len() > 3 {
        return Err("ERR wrong number of arguments for 'slowlog|get' command".into());
    }
    Ok(match args.get(2).map(|count| integer(count).map_err(|_| REFUSAL)).transpose()? {
        None => SHOWN,
        Some(-1) => usize::MAX,
        Some(count) => usize::try_from(count).map_err(|_| REFUSAL)?,
    })
}

/// `SLOWLOG GET [count]`, newest first.
pub(crate) async fn get(core: &CoreRc, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let most = count_of(args)?.min(core.state.borrow().settings.config.slowlog_len);
    let found: Vec<Vec<Slow>> = each_core(core, move |core| core.state.borrow().logs.slow.newest(most)).await;
    let found = slowlog::merge(found, most);
    out.array(found.len());
    for mut entry in found {
        if let Some(connection) = entry.unnamed {
            (entry.client_addr, entry.client_name) = who(core, connection).await;
        }
        entry.write(out);
    }
    Ok(())
}

/// `SLOWLOG LEN`: the number of entries that `SLOWLOG GET -1` shows.
pub(crate) async fn len(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    let kept: usize = each_core(core, |core| core.state.borrow().logs.slow.len()).await.into_iter().sum();
    out.integer(kept.min(core.state.borrow().settings.config.slowlog_len) as i64);
    Ok(())
}

/// `SLOWLOG RESET`.
pub(crate) async fn reset(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    each_core(core, |core| core.state.borrow_mut().logs.slow.clear()).await;
    out.ok();
    Ok(())
}

/// `COMMANDLOG GET count log`, `LEN log` and `RESET log`. Only the slow log has entries.
pub(super) async fn command_log(core: &CoreRc, spec: &Spec, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let (log, args) = args.split_last().expect("a command has a name");
    if !["slow", "large-request", "large-reply"].iter().any(|name| word(log, name)) {
        return Err("ERR type should be one of the following: slow, large-request, large-reply".into());
    }
    match (spec.last_name(), word(log, "slow")) {
        ("get", true) => get(core, args, out).await?,
        ("len", true) => len(core, out).await?,
        (_, true) => reset(core, out).await?,
        ("get", false) => count_of(args).map(|_| out.array(0))?,
        ("len", false) => out.integer(0),
        (_, false) => out.ok(),
    }
    Ok(())
}

/// The samples of each event, merged from all cores.
async fn merged(core: &CoreRc) -> [Series; EVENTS.len()] {
    let cores = each_core(core, |core| core.state.borrow().logs.latency.series()).await;
    std::array::from_fn(|event| latency::merge(cores.iter().map(|series| &series[event])))
}

/// `LATENCY HISTORY event`.
pub(crate) async fn history(core: &CoreRc, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let all = merged(core).await;
    let series = latency::find(args[2]).map(|event| &all[event]);
    out.array(series.map_or(0, |series| series.samples.len()));
    for sample in series.into_iter().flat_map(|series| &series.samples) {
        out.array(2);
        out.integer(sample.at as i64);
        out.integer(sample.ms as i64);
    }
    Ok(())
}

/// `LATENCY LATEST`: the event, the time of its latest sample, the worst latency in that second and the worst
/// ever, in milliseconds.
pub(crate) async fn latest(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    let all = merged(core).await;
    let latest = EVENTS.iter().zip(&all).filter_map(|(event, series)| Some((event, series, series.samples.back()?)));
    out.array(latest.clone().count());
    for (event, series, sample) in latest {
        out.array(4);
        out.bulk(event.as_bytes());
        out.integer(sample.at as i64);
        out.integer(sample.ms as i64);
        out.integer(series.worst_ms as i64);
    }
    Ok(())
}

/// `LATENCY RESET [event …]`: returns how many events had samples.
pub(crate) async fn reset_latency(core: &CoreRc, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let wanted: Vec<usize> = match &args[2..] {
        [] => (0..EVENTS.len()).collect(),
        names => names.iter().filter_map(|name| latency::find(name)).collect(),
    };
    let events = wanted.clone();
    let cores = each_core(core, move |core| {
        let latency = &mut core.state.borrow_mut().logs.latency;
        events.iter().map(|event| latency.reset(*event)).collect::<Vec<bool>>()
    })
    .await;
    let reset = (0..wanted.len()).filter(|place| cores.iter().any(|had| had[*place])).count();
    out.integer(reset as i64);
    Ok(())
}

/// `LATENCY GRAPH event`.
pub(crate) async fn graph(core: &CoreRc, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let all = merged(core).await;
    let Some(event) = latency::find(args[2]).filter(|event| !all[*event].samples.is_empty()) else {
        let name = String::from_utf8_lossy(args[2]);
        return Err(format!("ERR No samples available for event '{name}'").into());
    };
    out.verbatim(&latency::graph(EVENTS[event], &all[event], core.state.borrow().now));
    Ok(())
}

/// `LATENCY DOCTOR`: a summary of the monitor's samples, with advice.
pub(crate) async fn doctor(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    let all = merged(core).await;
    let node = NodeMetrics {
        cores: each_core(core, |core| core.metrics()).await,
        uptime: core.state.borrow().settings.facts.started.elapsed(),
    };
    let (threshold, now) = {
        let state = core.state.borrow();
        (state.settings.config.latency_threshold(), state.now)
    };
    out.verbatim(&diagnosis(threshold, &all, &node.total(), now));
    Ok(())
}

fn diagnosis(threshold: Option<Duration>, all: &[Series], total: &CoreMetrics, now: Millis) -> String {
    let micros = |quantile: f64| total.latency().value_at_quantile(quantile) / 1000;
    let mut text = format!(
        "Requests since the start: {}; half took up to {} us, 99 % up to {} us, the slowest {} us.\n",
        total.latency().len(),
        micros(0.5),
        micros(0.99),
        micros(1.0),
    );
    let Some(threshold) = threshold else {
        text +=
            "Slow commands are not recorded. To record them: CONFIG SET latency-monitor-threshold <milliseconds>.\n";
        return text;
    };
    let seen: Vec<_> = EVENTS.iter().zip(all).filter(|(_, series)| !series.samples.is_empty()).collect();
    if seen.is_empty() {
        text += &format!("No command took {} ms or more.\n", threshold.as_millis());
        return text;
    }
    for (event, series) in seen {
        let latest = series.samples.back().map_or(now, |sample| sample.at * 1000);
        text += &format!(
            "{event}: {} seconds with a command of {} ms or more, the worst {} ms, the latest {} s ago.\n",
            series.samples.len(),
            threshold.as_millis(),
            series.worst_ms,
            now.saturating_sub(latest) / 1000,
        );
    }
    text += "SLOWLOG GET names the commands. KEYS, and values of many megabytes, are the usual causes; use SCAN, and \
             smaller values.\n";
    text
}

/// `LATENCY HISTOGRAM [command …]`: for each command, its calls and a cumulative histogram without empty classes.
/// A container stands for its subcommands; unknown names are skipped.
pub(crate) async fn histogram(core: &CoreRc, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let mut total = CoreMetrics::new();
    for part in &each_core(core, |core| core.metrics()).await {
        total.add(part);
    }
    let mut found = called(&total, &args[2..]);
    found.retain(|(_, called)| called.calls > 0);
    out.map(found.len());
    for (spec, called) in found {
        out.bulk(spec.name.as_bytes());
        out.map(2);
        out.bulk(b"calls");
        out.integer(called.calls as i64);
        out.bulk(b"histogram_usec");
        let classes = spread(&called);
        out.map(classes.len());
        for (usec, calls) in classes {
            out.integer(usec as i64);
            out.integer(calls as i64);
        }
    }
    Ok(())
}

/// Pairs of microseconds and the number of calls that took no longer. Calls without a time are distributed like
/// the timed ones, so the last number is that of all calls.
fn spread(called: &Called<'_>) -> Vec<(u64, u64)> {
    let Some(times) = called.times else { return Vec::new() };
    let scaled = |calls: u64| u128::from(calls) * u128::from(called.calls) / u128::from(times.calls().max(1));
    times.classes().map(|(usec, calls)| (usec, scaled(calls) as u64)).collect()
}

/// The called commands, all or only those named, each once.
fn called<'a>(total: &'a CoreMetrics, names: &[&[u8]]) -> Vec<(&'static Spec, Called<'a>)> {
    let wanted: Option<Vec<&'static Spec>> = (!names.is_empty()).then(|| {
        let specs = names.iter().filter_map(|name| named(name));
        specs.flat_map(|spec| std::iter::once(spec).chain(spec.subcommands())).collect()
    });
    let is_wanted = |spec: &Spec| wanted.as_ref().is_none_or(|wanted| wanted.iter().any(|one| one.id == spec.id));
    total.commands().filter(|(spec, _)| is_wanted(spec)).collect()
}

/// Finds a command by name, or a subcommand by `container|subcommand`.
fn named(name: &[u8]) -> Option<&'static Spec> {
    let mut parts = name.split(|byte| *byte == b'|');
    let spec = command::lookup(parts.next()?)?;
    match (parts.next(), parts.next()) {
        (None, _) => Some(spec),
        (Some(sub), None) => spec.subcommand(sub),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::latency::Monitor;

    #[test]
    fn calls_are_found_by_command_container_and_subcommand() {
        let mut total = CoreMetrics::new();
        for (name, calls) in [("get", 2), ("client|id", 1), ("client|list", 3)] {
            total.record_command(named(name.as_bytes()).unwrap(), calls);
        }
        let found = |names: &[&str]| {
            let names: Vec<&[u8]> = names.iter().map(|name| name.as_bytes()).collect();
            let mut found: Vec<_> =
                called(&total, &names).into_iter().map(|(spec, called)| (spec.name, called.calls)).collect();
            found.sort_unstable();
            found
        };
        assert_eq!(found(&[]), [("client|id", 1), ("client|list", 3), ("get", 2)]);
        assert_eq!(found(&["CLIENT"]), [("client|id", 1), ("client|list", 3)]);
        assert_eq!(found(&["client|id", "client|id", "nothing", "set"]), [("client|id", 1)]);
        assert!(named(b"get|x").is_none() && named(b"client|id|x").is_none());
    }

    #[test]
    fn the_doctor_says_whether_anything_is_watched() {
        let total = CoreMetrics::new();
        let mut monitor = Monitor::default();
        assert!(diagnosis(None, &monitor.series(), &total, 0).contains("latency-monitor-threshold"));
        let threshold = Some(Duration::from_millis(200));
        assert!(diagnosis(threshold, &monitor.series(), &total, 0).contains("No command took 200 ms"));
        monitor.record(5_000, Duration::from_millis(321), false);
        assert!(
            diagnosis(threshold, &monitor.series(), &total, 9_000).contains("the worst 321 ms, the latest 4 s ago")
        );
    }
}
