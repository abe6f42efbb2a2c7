//! Redis commands that GridKV does not have: the reason, or what to use instead.
//!
//! A client that calls one of them gets this reason, instead of "unknown command". Every command that Redis lists
//! and [`super::all`] does not belongs in this table, once. A test asks a real redis-server for its list
//! (`tests/standalone/foreign_clients.rs`).

/// Commands that are missing for the same reason.
pub(super) struct Absence {
    /// The text after `'name' is not supported: `.
    pub(super) why: &'static str,
    /// In lower case. `client|capa` is a subcommand, `ts.` matches all names that begin with it. A container
    /// covers its subcommands.
    pub(super) names: &'static [&'static str],
}

#[rustfmt::skip]
pub(super) static ABSENT: &[Absence] = &[
    Absence { why: "of what Redis 8 has added to streams, there are only XACKDEL, XDELEX and their options", names: &[
        "xcfgset", "xidmprecord", "xnack",
    ] },
    Absence { why: "there are no arrays; use a list or a hash", names: &[
        "arcount", "ardel", "ardelrange", "arget", "argetrange", "argrep", "arinfo", "arinsert", "arlastitems", "arlen",
        "armget", "armset", "arnext", "arop", "arring", "arscan", "arseek", "arset",
    ] },
    Absence { why: "LCS has taken its place", names: &["stralgo"] },
    Absence { why: "use SCAN", names: &["clusterscan"] },
    Absence { why: "a node sends no redirections to a primary, and has no import mode", names: &[
        "client|capa", "client|import-source",
    ] },
    Absence { why: "there is no debugger; redis.log writes to the log of the node", names: &["script|debug"] },
    Absence { why: "use FT.SEARCH, FT.AGGREGATE and FT.INFO; docs/SEARCH.md lists what search lacks", names: &[
        "ft.", "_ft.", "search.",
    ] },
    Absence { why: "there are no modules; only JSON, search and Bloom filters are built in", names: &[
        "module|load", "module|loadex", "module|unload",
        "cf.", "cms.", "graph.", "tdigest.", "topk.", "ts.", "timeseries.",
        "vadd", "vcard", "vdim", "vemb", "vgetattr", "vinfo", "vismember", "vlinks", "vrandmember", "vrange",
        "vrem", "vsetattr", "vsim",
    ] },
    Absence { why: "a node sends no keys to another server; copy values with a client that uses DUMP, PTTL and RESTORE", names: &[
        "migrate",
    ] },
    Absence { why: "`gridkv-node admin hotkeys` and CLUSTER GRIDKV HOTKEYS list the hot keys", names: &["hotkeys"] },
    Absence { why: "nodes replicate by themselves when started with a seed; `gridkv-node export --follow` keeps a Redis up to date", names: &[
        "failover", "psync",
    ] },
    Absence { why: "the cluster places its shards by itself; see `gridkv-node admin`", names: &[
        "cluster|addslots", "cluster|addslotsrange", "cluster|bumpepoch", "cluster|count-failure-reports", "cluster|delslots",
        "cluster|delslotsrange", "cluster|failover", "cluster|flushslots", "cluster|forget", "cluster|meet",
        "cluster|migration", "cluster|replicas", "cluster|replicate", "cluster|reset", "cluster|saveconfig",
        "cluster|set-config-epoch", "cluster|setslot", "cluster|slaves", "cluster|slot-stats", "cluster|syncslots",
        "cluster|cancelslotmigrations", "cluster|flushslot", "cluster|getslotmigrations", "cluster|migrateslots", "trimslots",
    ] },
    Absence { why: "the cluster fails over by itself, and has no quorum of Sentinels to set up; see `gridkv-node admin`", names: &[
        "sentinel|config", "sentinel|debug", "sentinel|monitor", "sentinel|remove", "sentinel|set", "sentinel|simulate-failure",
    ] },
    Absence { why: "it is a joke of Redis", names: &["lolwut"] },
];

/// Why GridKV does not have a command or subcommand (`client|capa`) of Redis. `None` if Redis has none of that
/// name either.
pub(super) fn why(name: &str) -> Option<&'static str> {
    let is = |known: &str| match known.strip_suffix('.') {
        Some(family) => name.split_once('.').is_some_and(|(first, _)| first.eq_ignore_ascii_case(family)),
        None => name.eq_ignore_ascii_case(known),
    };
    ABSENT.iter().find(|absence| absence.names.iter().any(|known| is(known))).map(|absence| absence.why)
}

#[cfg(test)]
mod tests {
    use super::super::{resolve, table::SPECS};
    use super::*;

    #[test]
    fn a_command_is_here_or_absent_and_absent_once() {
        let absent = ABSENT.iter().flat_map(|absence| absence.names).copied();
        let mut names: Vec<_> = SPECS.iter().map(|spec| spec.name).chain(absent).collect();
        names.sort_unstable();
        let twice: Vec<_> = names.windows(2).filter(|pair| pair[0] == pair[1]).collect();
        assert!(twice.is_empty(), "{twice:?}");
        assert!(names.iter().all(|name| *name == name.to_ascii_lowercase()));
    }

    #[test]
    fn who_calls_an_absent_command_reads_why() {
        for (line, said) in [
            ("SCRIPT DEBUG yes", "ERR 'script debug' is not supported: there is no debugger"),
            ("TS.ADD k 1 1", "ERR 'ts.add' is not supported: there are no modules"),
            ("nonsense k", "ERR unknown command 'nonsense', with args beginning with: 'k' "),
            ("CLIENT nonsense", "ERR unknown subcommand 'nonsense'. Try CLIENT HELP."),
        ] {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let refusal = resolve(&args).expect_err(line);
            assert!(refusal.text().starts_with(said), "{refusal}");
        }
    }
}
