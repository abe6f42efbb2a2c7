//! The deprecated command lines of `chaos`, each as the schedule that it stands for.
//!
//! | command line | schedule |
//! |---|---|
//! | `grow` | `--nodes 3 join:2 drain` |
//! | `kill --kills 8 --in-fills 4` | `--nodes 3 kill:3 kill-in-fill kill:3 kill-in-fill` |
//! | `partition --times 10` | `partition:10` |
//! | `pause --times 6` | `--replace-after 10s --shuffle blink pause blink pause pause/2 pause/3` |

use std::str::FromStr;
use std::time::Duration;

use clap::builder::ArgPredicate;

use super::ChaosArgs;
use super::schedule::ScheduledFault;
use crate::figures::failure::RunFailure;
use crate::load::options::count;

const GROW: &str = "grow";

/// A word in the place of a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FaultWord {
    Scheduled(ScheduledFault),
    Grow,
}

impl FromStr for FaultWord {
    type Err = String;

    fn from_str(text: &str) -> Result<FaultWord, String> {
        if text == GROW { Ok(FaultWord::Grow) } else { text.parse().map(FaultWord::Scheduled) }
    }
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct DeprecatedChaosArgs {
    #[arg(long, hide = true, value_parser = count, value_name = "COUNT")]
    kills: Option<usize>,
    /// One of this many kills is a `kill-in-fill`; 0 for none.
    #[arg(long, hide = true, value_name = "COUNT")]
    in_fills: Option<usize>,
    #[arg(long, hide = true, value_parser = count, value_name = "COUNT", conflicts_with_all = ["kills", "in_fills"])]
    times: Option<usize>,
}

/// The arguments with which `--nodes` is 3 by default.
pub(super) fn three_nodes() -> [(&'static str, ArgPredicate, &'static str); 3] {
    [("kills", ArgPredicate::IsPresent, "3"), ("in_fills", ArgPredicate::IsPresent, "3"), ("faults", GROW.into(), "3")]
}

/// The schedule of a command line, deprecated or not. Sets the options that a deprecated one implies.
pub(super) fn schedule(args: &mut ChaosArgs) -> Result<Vec<ScheduledFault>, RunFailure> {
    let is = |name: &str| name.parse().is_ok_and(|word| args.faults == [word]);
    let DeprecatedChaosArgs { kills, in_fills, times } = args.deprecated;
    let majority = format!("pause/{}", args.nodes / 2 + 1);
    let words: Vec<&str> = match (kills.or(in_fills), times) {
        (None, None) if is(GROW) => vec!["join", "join", "drain"],
        (None, None) => {
            let scheduled = |word: &FaultWord| match word {
                FaultWord::Scheduled(fault) => Ok(fault.clone()),
                FaultWord::Grow => Err(RunFailure::Usage("beside other faults, write `grow` as `join:2 drain`".into())),
            };
            return args.faults.iter().map(scheduled).collect();
        }
        (Some(_), _) if is("kill") => {
            let kind = |at: usize| if at.is_multiple_of(in_fills.unwrap_or(4)) { "kill-in-fill" } else { "kill" };
            (1..=kills.unwrap_or(40)).map(kind).collect()
        }
        (_, Some(times)) if is("partition") => vec!["partition"; times],
        (_, Some(times)) if is("pause") => {
            args.shuffle = true;
            args.replace_after.get_or_insert(Duration::from_secs(10));
            let usual = ["blink", "pause", "blink", "pause", "pause/2"].into_iter().cycle();
            usual.take(times.saturating_sub(1)).chain([majority.as_str()]).collect()
        }
        _ => {
            let how = "--kills, --in-fills and --times are deprecated: write the count behind the fault, as in kill:3";
            return Err(RunFailure::Usage(how.into()));
        }
    };
    eprintln!("gridkv-bench: this command line is deprecated; it runs as: chaos {}", command_line(args, &words));
    Ok(words.iter().map(|word| word.parse().expect("the words above are faults")).collect())
}

fn command_line(args: &ChaosArgs, words: &[&str]) -> String {
    let mut line = format!("--nodes {}", args.nodes);
    if let Some(time) = args.replace_after {
        line += &format!(" --replace-after {}ms", time.as_millis());
    }
    if args.shuffle {
        line += " --shuffle";
    }
    for same in words.chunk_by(|a, b| a == b) {
        line += &if let [one] = same { format!(" {one}") } else { format!(" {}:{}", same[0], same.len()) };
    }
    line
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: ChaosArgs,
    }

    fn meaning(line: &str) -> Result<(Vec<ScheduledFault>, usize, bool, Option<Duration>), RunFailure> {
        let mut args = Line::parse_from(["chaos"].into_iter().chain(line.split(' '))).args;
        Ok((schedule(&mut args)?, args.nodes, args.shuffle, args.replace_after))
    }

    #[test]
    fn a_deprecated_line_means_a_schedule() {
        for (deprecated, current) in [
            ("grow", "--nodes 3 join join drain"),
            ("kill --kills 5", "--nodes 3 kill kill kill kill-in-fill kill"),
            ("kill --kills 2 --in-fills 0 --nodes 5", "kill kill"),
            ("kill --in-fills 1 --kills 1", "--nodes 3 kill-in-fill"),
            ("partition --times 2 --for 5s", "partition partition"),
            ("pause --times 6", "--replace-after 10s --shuffle blink pause blink pause pause/2 pause/3"),
            ("pause --times 1 --nodes 7 --replace-after 1s", "--nodes 7 --replace-after 1s --shuffle pause/4"),
        ] {
            assert_eq!(meaning(deprecated).unwrap(), meaning(current).unwrap(), "{deprecated}");
        }
        assert_eq!(meaning("kill --in-fills 2").unwrap().0.len(), 40);
    }

    #[test]
    fn a_fault_alone_happens_once_to_five_nodes() {
        assert_eq!(meaning("kill").unwrap(), (vec!["kill".parse().unwrap()], 5, false, None));
    }

    #[test]
    fn a_deprecated_word_does_not_mix_with_a_schedule() {
        for line in ["kill:3 --kills 2", "kill pause --times 2", "kill --times 2", "grow kill"] {
            assert!(matches!(meaning(line), Err(RunFailure::Usage(_))), "{line}");
        }
    }
}
