//! `BGSAVE`, `BGREWRITEAOF`, `LASTSAVE`: snapshots of data on disk; and backups.
//!
//! Redis has two kinds of files and a command for each. A snapshot here replaces both, so the two commands do the same.
//!
//! A backup needs the length of each core's log at one moment. A thread makes it, because files are linked and synced.
//! It first makes sure that no snapshot ends meanwhile.

use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use gridkv_engine::command::Spec;
use gridkv_engine::disk::{BackupSummary, LogCut, is_backup_name};
use gridkv_engine::reply::Reply;
use serde_json::json;

use crate::clock::unix_ms;
use crate::commands::{Answered, Refused};
use crate::config::BackupSchedule;
use crate::cores::CoreRc;
use crate::cores::gather::each_core;
use crate::data::keep::{CoreLog, SCHEDULED};

const NOT_KEPT: &str = "ERR this node keeps nothing on disk: its backend is neither 'file' nor 'tiered'";
const FULL: &str = "ERR the disk is nearly full, and a snapshot needs space: free some and repeat the command";
const BAD_NAME: &str = "ERR a backup is named by letters, digits and any of -_.: with no dot in front";
const GIVEN_UP: &str = "ERR the cores are too busy to agree on a moment, or the node is stopping: try again";
/// How far ahead the moment of a backup is, and how often another one is tried.
const AHEAD: Duration = Duration::from_millis(200);
const MOMENTS: usize = 10;
/// The files are held still no longer than this.
const PATIENCE: Duration = Duration::from_secs(5);
/// Longest pause after a scheduled backup that failed.
const AFTER_FAILURE: Duration = Duration::from_secs(60);
const INCOMPLETE: &str = "ERR no backup was made: this node has an incomplete copy of its primary's data";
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

/// `CLUSTER GRIDKV BACKUP name`: links the files of this moment to a folder of that name. Replies with JSON.
pub(crate) async fn back_up(core: &CoreRc, name: Option<&&[u8]>, out: &mut dyn Reply) -> Answered {
    let name = name.and_then(|name| std::str::from_utf8(name).ok()).filter(|name| is_backup_name(name));
    let made = make_backup(core, name.ok_or(BAD_NAME)?.to_owned(), None).await?;
    let answer = json!({ "path": made.path, "files": made.files, "bytes": made.bytes });
    out.bulk(answer.to_string().as_bytes());
    Ok(())
}

/// Makes the next backup of the schedule, and removes the oldest ones.
pub(crate) async fn back_up_by_schedule(core: CoreRc, schedule: BackupSchedule) {
    let name =
        format!("{SCHEDULED}{}", humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(unix_ms())));
    let made = make_backup(&core, name, Some(schedule)).await;
    let next = match made {
        Ok(_) => schedule.every,
        Err(Refused(why)) => {
            tracing::error!(%why, "the scheduled backup failed; this node tries again");
            schedule.every.min(AFTER_FAILURE)
        }
    };
    if let Some(kept) = &mut core.state.borrow_mut().kept {
        kept.next_backup = Some(Instant::now() + next);
    }
}

/// Makes a backup. One by `schedule` removes the oldest of its kind, and has no history: it would hold that space for
/// much longer than the node does.
async fn make_backup(core: &CoreRc, name: String, schedule: Option<BackupSchedule>) -> Result<BackupSummary, Refused> {
    let place = core.state.borrow().kept.as_ref().map(|kept| kept.log.borrow().place().clone()).ok_or(NOT_KEPT)?;
    let copy = &core.topology.lifecycle.copy;
    let whole_since = copy.whole_since().ok_or(INCOMPLETE)?;
    let ((hold, is_held), (tell, told), (end, ended)) = (flume::bounded(1), flume::bounded(1), flume::bounded(1));
    let make = move || {
        let cuts = || {
            hold.send(()).ok()?;
            // A core may wait for a snapshot, which waits for this thread.
            told.recv_timeout(PATIENCE).ok()
        };
        let made = match schedule {
            Some(schedule) => place
                .back_up(&name, unix_ms(), cuts)
                .and_then(|made| place.remove_backups(SCHEDULED, schedule.kept).map(|()| made)),
            None => place.back_up_with_history(&name, unix_ms(), cuts),
        };
        // The client may have gone.
        let _ = end.send(made);
    };
    let thread = thread::Builder::new().name("gridkv-backup".to_owned()).spawn(make);
    thread.map_err(|error| format!("ERR no thread for the backup can be started: {error}"))?;
    if is_held.recv_async().await.is_ok()
        && let Some(cuts) = cut_all(core).await
        && copy.whole_since() == Some(whole_since)
    {
        let _ = tell.send(cuts);
    }
    // Without an answer it gives up.
    drop(tell);
    let made = ended.recv_async().await.map_err(|_| GIVEN_UP)?;
    let made = made.map_err(|error| format!("ERR no backup was made: {error}"))?;
    tracing::info!(path = ?made.path, files = made.files, bytes = made.bytes, "a backup was made");
    Ok(made)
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
            return Some(cuts);
        }
    }
    None
}
