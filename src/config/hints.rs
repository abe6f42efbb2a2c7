//! What somebody meant who names a setting that does not exist: a typing error, or a parameter of Redis.
//!
//! No guess is better than a wrong one, so only a name that is very near counts.

use super::settings::REDIS_WORDS;
use super::table::{SETTINGS, Setting, retired};

const ON_DISK: &str = ": `file` keeps data on disk, in `dir`";

/// Parameters of Redis and Valkey that `CONFIG` does not show, each with the setting that takes its place and more
/// about that. A name that ends with `-` stands for all that begin so.
const RENAMED: &[(&str, &str, &str)] = &[
    ("aof-", "backend", ON_DISK),
    ("appenddirname", "backend", ON_DISK),
    ("appendfilename", "backend", ON_DISK),
    ("auto-aof-", "backend", ON_DISK),
    ("availability-zone", "zone", ""),
    ("cluster-announce-bus-port", "advertise", ", with address and port"),
    ("cluster-announce-hostname", "advertise_hostname", ""),
    ("cluster-announce-", "advertise_client", ", with address and port"),
    ("cluster-config-file", "dir", ": the node keeps its place in the cluster there"),
    ("cluster-node-timeout", "replace_after", " for how long a node may be away"),
    ("cluster-port", "peer_listen", ", with an address: `127.0.0.1:7380`"),
    ("dbfilename", "backend", ": `file` keeps data on disk, in `dir`; `gridkv-node import` reads an RDB file"),
    ("host", "listen", ", with a port: `127.0.0.1:7379`"),
    ("loglevel", "log_level", ""),
    ("password", "requirepass", ""),
    ("password-file", "requirepass_file", ""),
    ("primaryauth", "masterauth", ""),
    ("primaryuser", "masteruser", ""),
    ("server-cpulist", "cores", ", with a list: `0-3,6`"),
    ("threads", "cores", ""),
    ("tls-auth-clients", "tls_clients", ": `off`, `optional` or `required`"),
    ("tls-ca-cert-dir", "tls_client_ca", ", with all authorities in one file"),
    ("tls-ca-cert-file", "tls_client_ca", " for clients; the setting `tls_replication_ca` is for a primary"),
    ("tls-cert-file", "tls_cert", ""),
    ("tls-cluster", "secret_file", ": with it, everything between nodes is encrypted"),
    ("tls-key-file", "tls_key", ""),
    ("tls-key-file-pass", "tls_key", ", with a key that has no password"),
    ("tls-port", "tls", ": TLS is on the port of `listen`, and `required` allows nothing else there"),
    ("user", "aclfile", ": users are described in that file"),
    ("verbose", "log_level", ": `debug`"),
];

/// Parameters that no setting replaces, and what to do.
const UNNEEDED: &[(&[&str], &str)] = &[
    (
        &["logfile", "log-file", "syslog-"],
        "the log goes to standard error: redirect it, or leave it to systemd or Docker",
    ),
    (
        &["daemonize", "pidfile", "supervised"],
        "the node stays in the foreground: run it as a service; it tells systemd when it is ready",
    ),
    (&["replicaof", "slaveof"], "send the command REPLICAOF to the running node; `seed` joins a cluster of GridKV"),
    (&["include", "conf", "config-file"], "all settings are in one file, which `--config PATH` names"),
    (&["rename-command"], "take commands away from users instead, in `aclfile`"),
    (&["loadmodule"], "JSON, search and Bloom filters are built in, and no other module can be loaded"),
    (
        &[
            "active-",
            "activedefrag",
            "activerehashing",
            "always-show-logo",
            "dynamic-hz",
            "hash-max-",
            "hll-",
            "hz",
            "lazyfree-",
            "lfu-",
            "list-",
            "lua-",
            "maxmemory-eviction-tenacity",
            "maxmemory-samples",
            "oom-score-",
            "rdb-",
            "rdbchecksum",
            "rdbcompression",
            "repl-",
            "replica-",
            "set-",
            "slave-",
            "stop-writes-on-bgsave-error",
            "stream-",
            "tcp-",
            "tls-ciphers",
            "tls-ciphersuites",
            "tls-dh-params-file",
            "tls-prefer-server-ciphers",
            "tls-protocols",
            "tls-session-",
            "zset-",
        ],
        "this parameter of Redis has no counterpart: leave it out",
    ),
];

fn covers(known: &str, word: &str) -> bool {
    known == word || known.ends_with('-') && word.starts_with(known)
}

/// What to do about a parameter of Redis that no setting replaces, or about a setting that was removed.
pub fn instead_of(word: &str) -> Option<&'static str> {
    let word = word.to_ascii_lowercase().replace('_', "-");
    let unneeded = UNNEEDED.iter().find(|(names, _)| names.iter().any(|known| covers(known, &word)));
    unneeded.map(|(_, advice)| *advice).or_else(|| retired(&word))
}

/// Guesses which setting an unknown name means. If it is Redis's name for one, also returns advice.
pub fn meant(word: &str) -> Option<(&'static Setting, &'static str)> {
    let word = word.to_ascii_lowercase().replace('_', "-");
    let shown = REDIS_WORDS.iter().map(|word| (word.name, word.setting, word.more));
    let mut renamed = shown.chain(RENAMED.iter().copied()).filter(|(known, ..)| covers(known, &word));
    let named = |name: &str| SETTINGS.iter().find(|setting| setting.name == name);
    let known = named(&word.replace('-', "_")).map(|setting| (setting, ""));
    let known = known.or_else(|| renamed.find_map(|(_, setting, more)| Some((named(setting)?, more))));
    if known.is_some() || instead_of(&word).is_some() {
        return known;
    }
    let letters = |name: &str| name.replace(['-', '_'], "");
    let wanted = letters(&word);
    let names = SETTINGS.iter().flat_map(|setting| {
        [Some(setting.name), setting.redis_name()].into_iter().flatten().map(move |name| (letters(name), setting))
    });
    // Prefer the shortest match: `maxmem` means `maxmemory`, not `maxmemory_clients`.
    let begun = names.clone().filter(|(name, _)| wanted.len() > 2 && name.starts_with(&wanted));
    let near = || {
        let (distance, name, setting) = names
            .map(|(name, setting)| (strsim::damerau_levenshtein(&wanted, &name), name, setting))
            .min_by_key(|(distance, ..)| *distance)?;
        (distance <= 1 + name.len() / 8 && name.len() > 2).then_some((name, setting))
    };
    begun.min_by_key(|(name, _)| name.len()).or_else(near).map(|(_, setting)| (setting, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guess_is_right_or_there_is_none() {
        for (word, setting) in [
            ("tls-cert-file", Some("tls_cert")),
            ("TLS_KEY_FILE", Some("tls_key")),
            ("cluster-announce-ip", Some("advertise_client")),
            ("max-memory", Some("maxmemory")),
            ("maxmemroy", Some("maxmemory")),
            ("seeds", Some("seed")),
            ("logfile", None),
            ("pidfile", None),
            ("maxmemory-samples", None),
            ("replicaof", None),
            ("hz", None),
        ] {
            assert_eq!(meant(word).map(|(setting, _)| setting.name), setting, "{word}");
            assert!(setting.is_some() || instead_of(word).is_some(), "{word}");
        }
        for (word, setting, _) in RENAMED {
            assert!(SETTINGS.iter().any(|known| known.name == *setting), "{word}");
        }
    }
}
