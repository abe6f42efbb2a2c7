//! `SAVE`, `BGSAVE`, `BGREWRITEAOF`, `LASTSAVE`: snapshots of data on disk; and backups.
//!
//! Redis has two kinds of files and a command for each. A snapshot here replaces both, so the two commands do the same.
//!
//! A backup needs the length of each core's log at one moment.
//!
//! Not here: the work on the files (`backup_thread`), and one moment for several nodes (`cluster_backup`).

use std::time::{Duration, Instant, UNIX_EPOCH};

use gridkv_cluster::ids::NodeNo;
use gridkv_engine::command::Spec;
use gridkv_engine::disk::{BackupSummary, JointCut, LogCut, is_backup_name};
use gridkv_engine::reply::Reply;
use serde_json::json;

use crate::clock::unix_ms;
use crate::commands::backup_thread::{BackupThread, end_long_logs, in_thread, note_backup};
use crate::commands::{Answered, Refused, cluster_backup, view, word};
use crate::config::BackupSchedule;
use crate::cores::gather::{STOPPING, each_core, on_core};
use crate::cores::{CoreRc, spawn_counted};
use crate::data::keep::{CoreLog, SCHEDULED};
use crate::executor;
use crate::metrics::{MetricKind, MetricsPage};

const NOT_KEPT: &str = "ERR this node keeps nothing on disk: its backend is neither 'file' nor 'tiered'; \
                        `gridkv-node export` writes its data to a file";
const FULL: &str = "ERR the disk is nearly full, and a snapshot needs space: free some and repeat the command";
const BAD_NAME: &str = "ERR a backup is named by letters, digits and any of -_.: with no dot in front";
/// How far ahead the moment of a backup is, and how often another one is tried.
const AHEAD: Duration = Duration::from_millis(200);
const MOMENTS: usize = 10;
/// Longest pause after a scheduled backup that failed.
const AFTER_FAILURE: Duration = Duration::from_secs(60);
/// How often a node of a cluster looks whether it must make the scheduled backup in place of another.
const BETWEEN_LOOKS: Duration = Duration::from_secs(1);
const NOT_SAVED: &str = "ERR the snapshot has failed; the log of the node says why";
const UNDER_WAY: &str = "ERR Background save already in progress";

/// `BGSAVE [SCHEDULE]` and `BGREWRITEAOF`: every core starts a snapshot in the background.
pub(crate) async fn begin(core: &CoreRc, spec: &Spec, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    match &args[1..] {
        [] => {}
        [word] if word.eq_ignore_ascii_case(b"schedule") => {}
        _ => return Err("ERR syntax error".into()),
    }
    if each_core(core, |core| core.state.borrow().kept.as_ref().is_some_and(CoreLog::is_full)).await.contains(&true) {
        return Err(FULL.into());
    }
    let begun = each_core(core, |core| core.state.borrow_mut().kept.as_mut().map(|kept| kept.want_snapshot())).await;
    if begun.iter().any(Option::is_none) {
        return Err(NOT_KEPT.into());
    }
    if !begun.contains(&Some(true)) {
        return Err(UNDER_WAY.into());
    }
    out.simple(match spec.name {
        "bgsave" => "Background saving started",
        _ => "Background append only file rewriting started",
    });
    Ok(())
}

/// `SAVE`: ends when each core has a snapshot that began after the command. Other clients go on meanwhile.
pub(crate) async fn save(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    let begin = |core: &CoreRc| spawn_counted(core, async |core| take_snapshot(core).await);
    for end in each_core(core, begin).await {
        end.await.map_err(|_| STOPPING)??;
    }
    out.ok();
    Ok(())
}

async fn take_snapshot(core: &CoreRc) -> Answered {
    let mut is_own = false;
    while !core.stopping() {
        {
            let kept = &mut core.state.borrow_mut().kept;
            match kept.as_mut().ok_or(NOT_KEPT)? {
                kept if is_own && !kept.awaits_snapshot() => {
                    return if kept.stats().failing_cores == 0 { Ok(()) } else { Err(NOT_SAVED.into()) };
                }
                kept if kept.is_full() => return Err(FULL.into()),
                kept => is_own = is_own || kept.want_snapshot(),
            }
        }
        core.kick();
        executor::sleep(Duration::from_millis(5)).await;
    }
    Err(STOPPING.into())
}

/// `LASTSAVE`: the last time at which every core had a snapshot. Without one it is the node's start, as in Redis.
pub(crate) async fn last(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    let cores = each_core(core, |core| core.metrics().disk).await;
    if cores.iter().any(|disk| !disk.kept) {
        let uptime = core.state.borrow().settings.facts.started.elapsed();
        out.integer((unix_ms().saturating_sub(uptime.as_millis() as u64) / 1000) as i64);
        return Ok(());
    }
    let oldest = cores.iter().map(|disk| disk.last_snapshot).min().unwrap_or_default();
    out.integer((oldest / 1000) as i64);
    Ok(())
}

/// `CLUSTER GRIDKV BACKUP name [LOCAL]`: links the files of this moment to a folder of that name; under the replicated
/// log on all primaries, unless it is local. Replies with JSON.
pub(crate) async fn back_up(core: &CoreRc, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let name = args.first().and_then(|name| std::str::from_utf8(name).ok()).filter(|name| is_backup_name(name));
    let name = name.ok_or(BAD_NAME)?.to_owned();
    let is_local = match &args[1..] {
        [] => false,
        [local] if word(local, "local") => true,
        _ => return Err("ERR syntax error".into()),
    };
    if core.state.borrow().kept.is_none() {
        return Err(NOT_KEPT.into());
    }
    let view = on_core(core, 0, view::seen).await.flatten();
    let answer = if !is_local && view.is_some_and(|view| cluster_backup::is_shared(&view.map)) {
        let parts = cluster_backup::make(core, name, None).await.map_err(not_made)?;
        let here = parts.iter().find(|part| part.is_here).or(parts.first());
        let (files, bytes) = parts.iter().fold((0, 0), |(files, bytes), part| (files + part.files, bytes + part.bytes));
        json!({ "path": here.map(|part| &part.path), "files": files, "bytes": bytes, "parts": parts })
    } else {
        let made = make_backup(core, name, None).await.map_err(not_made)?;
        json!({ "path": made.path, "files": made.files, "bytes": made.bytes })
    };
    out.bulk(answer.to_string().as_bytes());
    Ok(())
}

fn not_made(why: String) -> Refused {
    format!("ERR no backup was made: {why}").into()
}

/// Makes the next backup of the schedule, and removes the oldest ones. It runs on core 0.
pub(crate) async fn back_up_by_schedule(core: CoreRc, schedule: BackupSchedule) {
    let next = back_up_if_due(&core, schedule).await.map_err(not_made).unwrap_or_else(|Refused(why)| {
        tracing::error!(%why, "the scheduled backup failed; this node tries again");
        schedule.every.min(AFTER_FAILURE)
    });
    if let Some(kept) = &mut core.state.borrow_mut().kept {
        kept.next_backup = Some(Instant::now() + next);
    }
}

/// Returns when to look again. Of a cluster under the replicated log only the leader makes backups.
async fn back_up_if_due(core: &CoreRc, schedule: BackupSchedule) -> Result<Duration, String> {
    let name =
        format!("{SCHEDULED}{}", humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(unix_ms())));
    let view = view::seen(core).filter(|view| view.me != NodeNo(0));
    match view {
        None if core.clustered => return Ok(BETWEEN_LOOKS),
        Some(view) if cluster_backup::is_shared(&view.map) => {
            if view.leader != Some(view.me) {
                return Ok(BETWEEN_LOOKS);
            }
            // Another leader may have made one.
            let last = in_thread(core, |place| Ok(place.last_backup(SCHEDULED))).await?;
            let age = Duration::from_millis(unix_ms().abs_diff(last));
            if age < schedule.every {
                return Ok(schedule.every - age);
            }
            cluster_backup::make(core, name, Some(schedule.kept)).await?;
        }
        _ => drop(make_backup(core, name, Some(schedule)).await?),
    }
    Ok(schedule.every)
}

/// Makes a backup of this node. One by `schedule` removes the oldest of its kind, and has no history: it would hold
/// that space for much longer than the node does.
async fn make_backup(core: &CoreRc, name: String, schedule: Option<BackupSchedule>) -> Result<BackupSummary, String> {
    end_long_logs(core).await;
    let thread = BackupThread::start(core, name, unix_ms(), schedule.is_none())?;
    let cuts = if thread.is_ready().await { cut_all(core).await } else { None };
    let made = thread.finish(core, cuts).await?;
    tracing::info!(path = ?made.path, files = made.files, bytes = made.bytes, "a backup was made");
    note_backup(core, made.made).await;
    if let Some(schedule) = schedule {
        in_thread(core, move |place| place.remove_backups(SCHEDULED, schedule.kept)).await?;
    }
    Ok(made)
}

/// Writes the metrics of backups, if the node keeps data on disk.
pub(super) async fn write_metrics(core: &CoreRc, page: &mut MetricsPage) {
    let last = on_core(core, 0, |core| core.state.borrow().kept.as_ref().map(|kept| kept.last_backup)).await;
    let Some(last) = last.flatten() else { return };
    let help = "When the last backup was made that this node took part in; 0 if it knows none.";
    page.single("gridkv_last_backup_timestamp_seconds", MetricKind::Gauge, help, last / 1000);
    let schedule = core.state.borrow().settings.config.data.as_ref().and_then(|data| data.backups);
    let every = schedule.map_or(0.0, |schedule| schedule.every.as_secs_f64());
    page.single(
        "gridkv_backup_interval_seconds",
        MetricKind::Gauge,
        "Time between scheduled backups; 0 for none.",
        every,
    );
}

/// The length of each core's log at one moment.
async fn cut_all(core: &CoreRc) -> Option<Vec<LogCut>> {
    for _ in 0..MOMENTS {
        let (after, (answer, answers)) = (Instant::now() + AHEAD, flume::bounded(core.topology.cores()));
        let ask = move |core: &CoreRc| {
            let kept = &mut core.state.borrow_mut().kept;
            kept.as_mut().is_some_and(|kept| kept.cut_after(after, answer.clone()))
        };
        if !each_core(core, ask).await.contains(&false) {
            let mut cuts = Vec::new();
            while cuts.len() < core.topology.cores() {
                cuts.push(answers.recv_async().await.ok()?);
            }
            return Some(JointCut::whole(cuts));
        }
    }
    None
}
