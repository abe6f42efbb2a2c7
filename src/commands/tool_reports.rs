//! `TOOLREPORT`: a tool tells of its work, and the status, the web page and the metrics of all nodes show it.
//!
//! ```text
//!   TOOLREPORT BACKUP  unix ms of its moment, or 0   the ms after which it is overdue, 0 for never, or KEEP
//!   TOOLREPORT EXPORT  target                        its lag in ms, or DONE
//! ```
//!
//! The node passes a report to all members that run. One that starts asks the others, and one with a disk keeps what
//! concerns backups in a file.
//!
//! Not here: how reports merge and age ([`crate::metrics::tools`]).

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use gridkv_engine::disk::{FileRole, replace_file};
use gridkv_engine::reply::Reply;
use serde_json::{Value, json};

use super::inquiries::{Inquiry, ask_others};
use super::{Answered, Refused, function_file, integer, word};
use crate::clock::unix_ms;
use crate::cores::gather::in_thread;
use crate::cores::{CoreRc, spawn_counted};
use crate::metrics::tools::ToolReports;
use crate::metrics::{MetricKind, MetricsPage};

const USAGE: &str = "ERR syntax error: TOOLREPORT BACKUP made max-age|KEEP, or TOOLREPORT EXPORT target lag|DONE";
const LONGEST_TARGET: usize = 256;
/// No backup has a name with a dot in front.
const FILE: &str = "backups/.reported";

pub(super) async fn answer(core: &CoreRc, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let millis = |arg| u64::try_from(integer(arg)?).map_err(|_| Refused::from(USAGE));
    let (now, mut report) = (unix_ms(), ToolReports::default());
    if word(args[1], "backup") {
        report.backup_made = millis(args[2])?.min(now);
        if !word(args[3], "keep") {
            report.backup_limit = (now, millis(args[3])?);
        }
    } else if word(args[1], "export") && args[2].len() <= LONGEST_TARGET && args[2].iter().all(u8::is_ascii_graphic) {
        let lag = (!word(args[3], "done")).then(|| millis(args[3])).transpose()?;
        report.exports.insert(String::from_utf8_lossy(args[2]).into_owned(), (now, lag));
    } else {
        return Err(USAGE.into());
    }
    take(core, report).await;
    // An export must not wait for a member that is frozen.
    match word(args[1], "backup") {
        true => exchange(core).await,
        false => exchange_soon(core),
    }
    out.ok();
    Ok(())
}

fn known(core: &CoreRc) -> ToolReports {
    ToolReports::clone(&core.topology.tool_reports.known.load())
}

/// Adds reports to those of this node, and returns all.
pub(super) async fn take(core: &CoreRc, reports: ToolReports) -> ToolReports {
    let merge = |other: &ToolReports| {
        core.topology.tool_reports.known.rcu(|known| {
            let mut all = ToolReports::clone(known);
            all.merge(other.clone());
            all
        })
    };
    let of_backups = |all: &ToolReports| ToolReports { exports: Default::default(), ..all.clone() };
    let (before, is_read) = (merge(&reports), &core.topology.tool_reports.has_read_file);
    let is_news = of_backups(&before) != of_backups(&known(core));
    let path = function_file::dir_of(core).map(|dir| dir.join(FILE));
    if let Some(path) = path.filter(|_| !is_read.swap(true, Ordering::Relaxed) || is_news) {
        let _turn = core.topology.tool_reports.file.take().await;
        let own = of_backups(&known(core));
        match in_thread(move || merge_with_file(path, own)).await {
            Ok(all) => drop(merge(&all)),
            Err(error) => tracing::warn!(%error, "the time of the last backup cannot be saved; a restart forgets it"),
        }
    }
    known(core)
}

fn merge_with_file(path: PathBuf, mut reports: ToolReports) -> std::io::Result<ToolReports> {
    // It only serves monitoring, so a damaged one counts as none.
    let saved = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    reports.merge(ToolReports::clone(&saved));
    if reports != saved {
        path.parent().map_or(Ok(()), gridkv_engine::disk::make_directory)?;
        replace_file(&path, json!(reports).to_string().as_bytes(), FileRole::Private)?;
    }
    Ok(reports)
}

/// Gives the other members this node's reports, and takes theirs.
async fn exchange(core: &CoreRc) {
    for (_, theirs) in ask_others(core, Inquiry::ToolReports(known(core))).await {
        take(core, theirs).await;
        core.topology.tool_reports.has_asked_others.store(true, Ordering::Relaxed);
    }
}

/// The same in the background. At most one such task waits for its turn.
fn exchange_soon(core: &CoreRc) {
    if core.clustered && !core.topology.tool_reports.is_exchange_due.swap(true, Ordering::Relaxed) {
        drop(spawn_counted(core, async |core| {
            let _turn = core.topology.tool_reports.exchanges.take().await;
            core.topology.tool_reports.is_exchange_due.store(false, Ordering::Relaxed);
            exchange(core).await;
        }));
    }
}

/// The reports that this node has. Until another member has answered, it asks those for the next time.
async fn present(core: &CoreRc) -> ToolReports {
    if !core.topology.tool_reports.has_asked_others.load(Ordering::Relaxed) {
        exchange_soon(core);
    }
    take(core, ToolReports::default()).await
}

/// Adds `remote_backup` and `exports` to a status, if there are any.
pub(super) async fn add_to_status(core: &CoreRc, status: &mut Value) {
    let (all, now) = (present(core).await, unix_ms());
    if all.knows_backups() {
        let age = (all.backup_made > 0).then(|| now.saturating_sub(all.backup_made) / 1000);
        let (most, is_overdue) =
            (Some(all.backup_limit.1.div_ceil(1000)).filter(|it| *it > 0), all.is_backup_overdue(now));
        status["remote_backup"] = json!({ "age_seconds": age, "max_age_seconds": most, "overdue": is_overdue });
    }
    let exports = Vec::from_iter(all.lags(now).map(|(target, ms)| json!({ "target": target, "lag_ms": ms })));
    if !exports.is_empty() {
        status["exports"] = exports.into();
    }
}

pub(super) async fn write_metrics(core: &CoreRc, page: &mut MetricsPage) {
    let (all, seconds) = (present(core).await, |ms| Duration::from_millis(ms).as_secs_f64());
    let help = "The moment of the last backup that `gridkv-node backup` has finished; 0 if this node knows none.";
    page.single("gridkv_remote_backup_timestamp_seconds", MetricKind::Gauge, help, all.backup_made / 1000);
    let help = "How old that backup may get, as its schedule says; 0 for no limit.";
    page.single("gridkv_remote_backup_max_age_seconds", MetricKind::Gauge, help, seconds(all.backup_limit.1));
    let help = "How far the target of `gridkv-node export --follow` may be behind. It grows while that is silent.";
    let lags = all.lags(unix_ms()).map(|(target, ms)| (target.to_owned(), seconds(ms)));
    page.labelled("gridkv_export_lag_seconds", MetricKind::Gauge, help, "target", lags);
}
