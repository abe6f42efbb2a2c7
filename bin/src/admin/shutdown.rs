//! `gridkv-node admin shutdown`: shows what stopping the whole cluster costs, gets consent, and gives the order.
//!
//! The node checks the consent again, so a key that is written after "nothing is lost" gets the order refused.

use std::io::{self, IsTerminal};

use clap::{Arg, ArgMatches};
use serde_json::Value;

use super::{as_json, heads, plain, table};
use crate::flag::flag;
use crate::refusal::Refusal;

/// What the command line agrees to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ShutdownFlags {
    yes: bool,
    force: bool,
}

impl ShutdownFlags {
    pub(super) fn options() -> [Arg; 2] {
        [
            flag("yes", "Do not ask, even if data in memory is lost or applications lose their embedded nodes"),
            flag("force", "Stop the other nodes, even if some are unreachable"),
        ]
    }

    pub(super) fn from(matches: &ArgMatches) -> ShutdownFlags {
        ShutdownFlags { yes: matches.get_flag("yes"), force: matches.get_flag("force") }
    }
}

/// Prints the plan, and stops the cluster. `ask` sends `CLUSTER GRIDKV` with these words. Returns the rest to print.
///
/// # Errors
/// Consent is missing, the node refuses, or a member has not confirmed the order.
pub(super) fn run(
    flags: ShutdownFlags,
    is_dry_run: bool,
    json: bool,
    mut ask: impl FnMut(&[&str]) -> Result<Value, Refusal>,
) -> Result<String, Refusal> {
    let plan = ask(&["COST", "SHUTDOWN"])?;
    if is_dry_run {
        return Ok(if json { as_json(&plan) } else { describe(&plan) + "nothing was changed\n" });
    }
    let mut yes = flags.yes;
    if !json {
        print!("{}", describe(&plan));
        let may_go_on = flags.force || members(&plan).all(|member| member["state"] == "reachable");
        if may_go_on && !yes && !plan["cost"].is_null() && io::stdin().is_terminal() {
            confirm()?;
            yes = true;
        }
    }
    let words = [Some("SHUTDOWN"), yes.then_some("YES"), flags.force.then_some("FORCE")];
    let result = ask(&Vec::from_iter(words.into_iter().flatten()))?;
    if json {
        print!("{}", as_json(&result));
    }
    outcome(&result).map(|text| if json { String::new() } else { text })
}

fn confirm() -> Result<(), Refusal> {
    eprint!("Type `yes` to stop the cluster: ");
    let mut line = String::new();
    match io::stdin().read_line(&mut line) {
        Ok(_) if line.trim().eq_ignore_ascii_case("yes") => Ok(()),
        _ => Err(Refusal::new("nothing was stopped")),
    }
}

fn members(reply: &Value) -> impl Iterator<Item = &Value> {
    reply["members"].as_array().into_iter().flatten()
}

fn describe(plan: &Value) -> String {
    let row = |member: &Value| {
        let fate = match member["state"].as_str() {
            Some("reachable") if member["embedded"] == true => "stops; its application goes on".to_owned(),
            Some("reachable") => "stops".to_owned(),
            _ => format!("cannot be stopped: {}", plain(&member["state"])),
        };
        vec![plain(&member["no"]), plain(&member["peer"]), plain(&member["client"]), fate]
    };
    let rows = Vec::from_iter([heads(&["no", "peer", "client", "shutdown"])].into_iter().chain(members(plan).map(row)));
    let mut text = table(&rows);
    if plan["on_disk"] == true {
        text += "no data is lost: it stays on disk, for the next start with the same directories\n";
    } else if plan["keys"] == 0 {
        text += "no data is lost: the nodes that stop hold no key\n";
    }
    if !plan["cost"].is_null() {
        text += &format!("warning: {}\n", plain(&plan["cost"]));
    }
    text
}

fn outcome(result: &Value) -> Result<String, Refusal> {
    let name = |member: &Value| format!("{} ({})", plain(&member["peer"]), plain(&member["state"]));
    let left: Vec<String> = members(result).filter(|member| member["state"] != "stopping").map(name).collect();
    let all = members(result).count();
    let stopped = format!("{} of {all} nodes stop now", all - left.len());
    if left.is_empty() {
        return Ok(format!("done: {stopped}\n"));
    }
    let rest = format!("{stopped}; these may still run: {}", left.join(", "));
    let hint = "send each of them SHUTDOWN NOW, or stop its process";
    match left.len() == all || members(result).any(|member| member["state"] == "unconfirmed") {
        true => Err(Refusal::new(rest).with_hint(hint)),
        false => Ok(format!("done: {rest}\nto do: {hint}\n")),
    }
}
