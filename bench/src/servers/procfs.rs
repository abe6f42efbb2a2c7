//! Figures of the kernel about a process, from `/proc`.

use std::io;
use std::path::Path;
use std::time::Duration;

use crate::figures::failure::RunFailure;

/// The number after `name` at the start of a line.
pub(crate) fn line(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// A number in a file of a process. `process` is its number, or `self`.
pub(crate) fn figure(process: &str, file: &str, name: &str) -> Result<u64, RunFailure> {
    let path = Path::new("/proc").join(process).join(file);
    let read = std::fs::read_to_string(&path).and_then(|text| {
        line(&text, name).ok_or_else(|| io::Error::other(format!("there is no line {}", name.trim_end_matches(':'))))
    });
    read.map_err(RunFailure::io(format!("reading {}", path.display())))
}

/// How often the present threads of a process have given up their CPU to wait.
pub(crate) fn sleeps(process: u32) -> Result<u64, RunFailure> {
    let threads = std::fs::read_dir(format!("/proc/{process}/task"));
    let threads = threads.map_err(RunFailure::io(format!("listing the threads of process {process}")))?;
    let texts = threads.flatten().filter_map(|thread| std::fs::read_to_string(thread.path().join("status")).ok());
    Ok(texts.filter_map(|text| line(&text, "voluntary_ctxt_switches:")).sum())
}

/// The CPU time of all programs that this process has started and waited for, in steps of 10 ms.
pub(crate) fn cpu_time_of_ended() -> Result<Duration, RunFailure> {
    let read = std::fs::read_to_string("/proc/self/stat").and_then(|text| {
        // The name of the program is in brackets, and may contain anything.
        let behind_name = text.rsplit(')').next().unwrap_or_default();
        let ticks = behind_name.split_whitespace().skip(13).take(2).map(str::parse::<u64>);
        ticks.sum::<Result<u64, _>>().map_err(io::Error::other)
    });
    let ticks = read.map_err(RunFailure::io("reading /proc/self/stat"))?;
    Ok(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_work_of_ended_programs_is_counted() {
        let before = cpu_time_of_ended().unwrap();
        let script = "i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done";
        assert!(std::process::Command::new("sh").args(["-c", script]).status().unwrap().success());
        assert!(cpu_time_of_ended().unwrap() > before);
    }

    #[test]
    fn lines_are_found_by_their_beginning() {
        assert_eq!(line("a: 1 kB\nRss:    12 kB\n", "Rss:"), Some(12));
        assert!(figure("self", "status", "VmHWM:").unwrap() > 0);
        assert!(figure("self", "status", "VmNone:").unwrap_err().to_string().ends_with("there is no line VmNone"));
        assert!(figure("no-process", "status", "VmHWM:").is_err());
    }
}
