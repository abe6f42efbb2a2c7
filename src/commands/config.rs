//! `CONFIG`: reads parameters, changes them on all cores, and resets statistics.
//!
//! A `CONFIG SET` of several parameters makes all changes or none: they are checked together before any core gets
//! one. Those that a cluster shares go through its [catalog](super::catalog), and the others follow on this node. This
//! process writes no configuration file, so `REWRITE` is refused.

use std::collections::BTreeMap;

use gridkv_engine::command::glob;
use gridkv_engine::reply::Reply;

use crate::clients::Caller;
use crate::cluster::catalog::CatalogChange;
use crate::commands::inquiries::is_one_server;
use crate::commands::{Answered, Refused, acl, catalog, word};
use crate::config::SystemMemory;
use crate::config::migrations::retired_settings::refuse_retired;
use crate::config::settings::{MEMORY_OF_ALL, Parameter, RedisWord, SettingChange, Settings, advice, check_tuning};
use crate::config::table::{SETTINGS, SettingPlace};
use crate::cores::CoreRc;
use crate::cores::gather::each_core;

const KEEPS_LIMITS: &str = "ERR this node has a maxmemory of its own, which 0 does not lift: give a size, or send \
    CONFIG SET cluster-maxmemory 0, and then CONFIG SET node-maxmemory 0 to each node";

/// `CONFIG GET pattern …`.
pub(crate) fn get(core: &CoreRc, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let state = core.state.borrow();
    args[2..].iter().try_for_each(|pattern| glob::check(pattern))?;
    args[2..].iter().try_for_each(|name| refuse_retired(name))?;
    let found = matching(&args[2..]);
    let exact =
        BTreeMap::from_iter(args[2..].iter().filter_map(|asked| Some((Parameter::find(asked)?.name(), *asked))));
    out.map(found.len());
    for parameter in found {
        // A client looks for the name as it has written it.
        let name = parameter.name();
        out.bulk(exact.get(name).copied().unwrap_or(name.as_bytes()));
        match parameter.name() {
            "requirepass" if catalog::is_shared(core) => out.bulk(state.users.shown_password().as_bytes()),
            _ => out.bulk(parameter.get(&state.settings).as_bytes()),
        }
    }
    Ok(())
}

/// The parameters that match one of the patterns, each once, in alphabetical order.
fn matching(patterns: &[&[u8]]) -> Vec<Parameter> {
    let (mut found, mut others) = (Vec::new(), Parameter::all().collect::<Vec<_>>());
    for pattern in patterns {
        let pattern = Parameter::find(pattern).map_or(*pattern, |exact| exact.name().as_bytes());
        let pattern = glob::GlobPattern::new(&pattern.to_ascii_lowercase());
        found.extend(others.extract_if(.., |parameter| pattern.matches(parameter.name().as_bytes())));
    }
    found.sort_unstable_by_key(|parameter| parameter.name());
    found
}

/// `CONFIG SET name value …`.
pub(crate) async fn set(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let pairs = with_own_names(core, caller, &args[2..])?;
    let mut changes = changes(&core.state.borrow().settings, &pairs)?;
    let is_set = |name: &str| changes.iter().any(|(place, _)| SETTINGS[*place].name == name);
    let (sets_all_memory, sets_memory) = (is_set("cluster_maxmemory"), is_set("maxmemory"));
    if sets_all_memory && is_tiny_limit(&core.state.borrow().settings, &changes) {
        return Err("ERR the maxmemory of a cluster must be 0, or at least 1mb: write its unit, as in 4gb".into());
    } else if sets_all_memory && core.clustered && !catalog::is_shared(core) {
        return Err(catalog::orders::NOT_SHARED.into());
    }
    super::messages::share_settings(core, &changes).await?;
    if catalog::is_shared(core) {
        let is_for_cluster =
            |(place, _): &mut SettingChange| Parameter::Changeable(*place).is_shared() || is_password(*place);
        let shared: Vec<SettingChange> = changes.extract_if(.., is_for_cluster).collect();
        if !shared.is_empty() {
            catalog::change(core, caller, move |core, all| Ok((shared_change(core, &shared, all)?, ()))).await?;
        }
    }
    let sets_password = changes.iter().any(|(place, _)| is_password(*place));
    let lasts = changes.iter().any(|(place, _)| Parameter::Changeable(*place).is_shared());
    catalog::applying::give_settings(core, changes).await;
    if (sets_memory || sets_all_memory)
        && let Some(warning) = core.state.borrow().settings.config.memory_warning(SystemMemory::read())
    {
        tracing::warn!("{warning}");
    }
    if sets_password {
        acl::follow_requirepass(core, caller).await?;
    } else if lasts {
        catalog::files::keep_restored(core, false).await?;
    }
    out.ok();
    Ok(())
}

/// Where the cluster is one server, `maxmemory` stands for the limit of all nodes. `node-maxmemory` is always that of
/// this one.
fn with_own_names<'a>(core: &CoreRc, caller: &Caller, pairs: &[&'a [u8]]) -> Result<Vec<&'a [u8]>, Refused> {
    let (mut pairs, is_for_all) = (pairs.to_vec(), catalog::is_shared(core) && is_one_server(core, caller));
    for [name, value] in pairs.as_chunks_mut().0 {
        if is_for_all && word(name, "maxmemory") {
            if *value == b"0" && core.state.borrow().settings.has_own_memory_limit() {
                return Err(KEEPS_LIMITS.into());
            }
            *name = MEMORY_OF_ALL.as_bytes();
        }
    }
    Ok(pairs)
}

/// Whether changes give all nodes a limit with which none would start, and which would evict all keys.
fn is_tiny_limit(settings: &Settings, changes: &[SettingChange]) -> bool {
    let mut changed = settings.clone();
    changed.apply(u64::MAX, changes);
    (1..1 << 20).contains(&changed.config.cluster_max_memory)
}

fn is_password(place: usize) -> bool {
    SETTINGS[place].name == "requirepass"
}

/// The change of the cluster's catalog for checked changes. The password is in it only as a hash of the user `default`.
fn shared_change(core: &CoreRc, changes: &[SettingChange], all: &CatalogChange) -> Result<CatalogChange, String> {
    let state = core.state.borrow();
    let (mut settings, mut change) = (state.settings.clone(), CatalogChange::default());
    settings.apply(u64::MAX, changes);
    for &(place, _) in changes {
        let parameter = Parameter::Changeable(place);
        let (name, value) = (parameter.name().to_owned(), Some(parameter.get(&settings)));
        if is_password(place) {
            let password = settings.config.requirepass.as_ref().map(|password| password.as_bytes());
            change.users = acl::shared_change(&state, &state.users.with_password(password), all)?;
        } else if all.settings.get(&name) != Some(&value) {
            change.settings.insert(name, value);
        }
    }
    Ok(change)
}

/// Parses the requested changes, and checks that they are possible together.
fn changes(settings: &Settings, args: &[&[u8]]) -> Result<Vec<SettingChange>, Refused> {
    let (pairs, odd) = args.as_chunks::<2>();
    if !odd.is_empty() {
        return Err("ERR wrong number of arguments for 'config|set' command".into());
    }
    let failed = |name: &str, why: &str| -> Refused {
        format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}").into()
    };
    let immutable = |name: &str| failed(name, &format!("can't set immutable config; {}", advice(name)));
    let mut changes: Vec<SettingChange> = Vec::with_capacity(pairs.len());
    for [name, value] in pairs {
        let Some(parameter) = Parameter::find(name) else {
            let name = String::from_utf8_lossy(name);
            let own = name.to_ascii_lowercase().replace('-', "_");
            if SETTINGS.iter().any(|it| it.name == own && !matches!(it.at, SettingPlace::Running(..))) {
                return Err(immutable(&name));
            }
            let advice = advice(&name);
            return Err(format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'; {advice}").into());
        };
        let name = parameter.name();
        let value = std::str::from_utf8(value).map_err(|_| failed(name, "argument is not UTF-8 text"))?;
        match parameter {
            Parameter::Changeable(place) if changes.iter().any(|(known, _)| *known == place) => {
                return Err(failed(name, "duplicate parameter"));
            }
            Parameter::Changeable(place) => changes.push((place, value.to_owned())),
            _ if parameter.get(settings).eq_ignore_ascii_case(value) => {}
            Parameter::Tuning(_, present) => check_tuning(present, value).map_err(|why| failed(name, &why))?,
            Parameter::Word(RedisWord { set: Some(set), .. }) => {
                for (own, value) in set(settings, value).map_err(|why| failed(name, &why))? {
                    let Some(Parameter::Changeable(place)) = Parameter::find(own.as_bytes()) else {
                        unreachable!("a word is translated to settings that can change");
                    };
                    changes.retain(|(known, _)| *known != place);
                    changes.push((place, value));
                }
            }
            _ => return Err(immutable(name)),
        }
    }
    settings.check(&changes).map_err(|(name, why)| failed(name, &why))?;
    Ok(changes)
}

/// `CONFIG RESETSTAT`. It is itself the first call in the new statistics, because calls are counted when they end.
pub(crate) async fn reset_statistics(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    each_core(core, |core| {
        core.count_cached_reads();
        let state = &mut *core.state.borrow_mut();
        state.metrics.reset();
        state.store.reset_stats();
    })
    .await;
    out.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::tests::settings;
    use crate::config::{DataConfig, Fsync};

    fn asked(line: &str) -> Result<usize, String> {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        changes(&settings(), &args).map(|changes| changes.len()).map_err(|error| error.to_string())
    }

    #[test]
    fn all_changes_are_made_or_none() {
        let failed =
            |name: &str, why: &str| format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}");
        assert_eq!(asked("maxmemory 100mb slowlog-max-len 7"), Ok(2));
        assert_eq!(asked("maxmemory 100mb databases 16 APPENDONLY No"), Ok(1), "what is so already may be said");
        for (line, error) in [
            ("maxmemory", "ERR wrong number of arguments for 'config|set' command".to_owned()),
            ("maxmemory 1 MaxMemory 2", failed("maxmemory", "duplicate parameter")),
            ("timeout 5 maxmemory bla", failed("maxmemory", "argument must be a memory value")),
        ] {
            assert_eq!(asked(line), Err(error), "{line}");
        }
    }

    /// Clients match the beginning of Redis's errors; people read the end.
    #[test]
    fn a_setting_that_cannot_be_set_is_refused_with_what_to_do() {
        let unknown = "ERR Unknown option or number of arguments for CONFIG SET - ";
        let fixed = "ERR CONFIG SET failed (possibly related to argument ";
        for (line, begin, advice) in [
            ("timeout 5 PORT 1", fixed, "'port') - can't set immutable config; start the node with another `listen`"),
            ("daemonize yes", fixed, "'daemonize') - can't set immutable config; this value is fixed"),
            (
                "min-slaves-to-write 1",
                fixed,
                "'min-replicas-to-write') - can't set immutable config; start the node with another `write_quorum`",
            ),
            ("maxmemory 1 maxmemroy 2", unknown, "'maxmemroy'; did you mean 'maxmemory'?"),
            ("max_value 2mb", unknown, "'max_value'; did you mean 'proto-max-bulk-len'?"),
            (
                "hot-key-cache 1mb",
                fixed,
                "'hot-key-cache') - can't set immutable config; start the node with another `hot_key_cache`",
            ),
            (
                "together db:0",
                fixed,
                "'together') - can't set immutable config; `gridkv-node admin together add` and `remove` \
                 change the rules",
            ),
            ("no-such 1", unknown, "'no-such'; CONFIG GET * lists the settings"),
        ] {
            assert_eq!(asked(line), Err(format!("{begin}{advice}")), "{line}");
        }
    }

    /// Sets a parameter, and returns another one.
    fn after(settings: &Settings, (name, value): (&str, &str), shown: &str) -> Option<String> {
        let (changes, mut settings) = (changes(settings, &[name.as_bytes(), value.as_bytes()]).ok()?, settings.clone());
        settings.apply(1, &changes);
        Some(Parameter::find(shown.as_bytes()).unwrap().get(&settings))
    }

    #[test]
    fn a_parameter_of_redis_changes_the_settings_that_have_its_effect() {
        const OUTPUT: &str = "client-output-buffer-limit";
        for (change, shown, expected) in [
            (("lua-time-limit", "10000"), "script-time-limit", Some("10000")),
            (("busy-reply-threshold", "10"), "lua-time-limit", Some("5000")),
            (("lua-time-limit", "soon"), "lua-time-limit", None),
            (
                (OUTPUT, "pubsub 2mb 1mb 5 slave 1gb 0 0"),
                OUTPUT,
                Some("normal 0 67108864 10 slave 0 0 0 pubsub 2097152 1048576 5"),
            ),
            ((OUTPUT, "normal 1mb 0 0"), "normal-output-limit", Some("1048576")),
            ((OUTPUT, "normal 0 0 0"), "normal-output-limit", Some("67108864")),
            ((OUTPUT, "pubsub 1mb"), OUTPUT, None),
            ((OUTPUT, "master 0 0 0"), OUTPUT, None),
            (("hz", "100"), "hz", Some("10")),
            (("hz", "yes"), "hz", None),
            (("stop-writes-on-bgsave-error", "no"), "stop-writes-on-bgsave-error", Some("yes")),
            (("tcp-keepalive", "40000"), "tcp-keepalive", None),
            (("loglevel", "debug"), "loglevel", None),
        ] {
            assert_eq!(after(&settings(), change, shown).as_deref(), expected, "{change:?}");
        }
    }

    #[test]
    fn a_promise_of_safety_is_accepted_only_if_the_node_keeps_it() {
        let every = |seconds| Some(Fsync::Every(std::time::Duration::from_secs(seconds)));
        let promises =
            [("appendonly", "yes"), ("save", "900 1"), ("appendfsync", "everysec"), ("appendfsync", "always")];
        for (fsync, kept) in [(None, 0b0010), (every(5), 0b1100), (every(1), 0b1110), (Some(Fsync::Always), 0b1111)] {
            let mut settings = settings();
            settings.config.data = fsync.map(|fsync| DataConfig { dir: "data".into(), fsync, backups: None });
            let is_accepted = |change| after(&settings, change, "port").is_some();
            assert_eq!(promises.into_iter().fold(0, |all, it| 2 * all + u8::from(is_accepted(it))), kept, "{fsync:?}");
            assert!([("appendonly", "no"), ("save", ""), ("appendfsync", "no")].into_iter().all(is_accepted));
        }
    }

    #[test]
    fn several_patterns_find_each_parameter_once() {
        let names = |patterns: &[&[u8]]| matching(patterns).iter().map(|p| p.name()).collect::<Vec<_>>();
        assert_eq!(
            names(&[b"maxmemory", b"MAX*CL*", b"maxmemor?", b"port"]),
            ["maxclients", "maxmemory", "maxmemory-clients", "port"]
        );
        assert_eq!(names(&[b"*"]).len(), Parameter::all().count());
        assert!(names(&[b"no-such"]).is_empty());
    }
}
