//! What a client has said with `REPLCONF` that it expects of `SYNC`. Pure.
//!
//! A file can be sent to one that accepts an end mark in place of a length. Changes never follow the file, so whoever
//! behaves like a replica is refused.
//!
//! Not here: `SYNC` itself (`commands/dumps` of the driver).

use super::commands::OwnResult;

const NO_REPLICAS: &str = "ERR GridKV feeds no replica of Redis or Valkey, and SYNC is only for `redis-cli --rdb` of \
    Redis 6 or later; `gridkv-node export --follow` keeps such a server up to date";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncOptions {
    takes_end_mark: bool,
    is_replica: bool,
    /// Whether the file is to have only the libraries of functions.
    pub skips_keys: bool,
}

impl SyncOptions {
    /// Runs `REPLCONF`, without its first word.
    pub(super) fn note(&mut self, options: &[&[u8]]) -> OwnResult {
        let (pairs, []) = options.as_chunks() else { return Err("ERR syntax error".into()) };
        for [name, value] in pairs {
            match (&*name.to_ascii_lowercase(), &*value.to_ascii_lowercase()) {
                (b"capa", b"eof") => self.takes_end_mark = true,
                (b"rdb-filter-only", b"functions") => self.skips_keys = true,
                (b"capa", b"psync2")
                | (b"listening-port" | b"ip-address" | b"ack" | b"getack", _)
                | (b"rdb-only", b"0")
                | (b"rdb-filter-only", b"") => self.is_replica = true,
                (b"capa" | b"version", _) | (b"rdb-only", b"1") => {}
                _ => return Err("ERR Unrecognized REPLCONF option".into()),
            }
        }
        if self.is_replica { Err(NO_REPLICAS.into()) } else { Ok(()) }
    }

    /// Whether `SYNC` may send a file.
    ///
    /// # Errors
    /// The error for a client that is not `redis-cli --rdb` or its like.
    pub fn allows_file(self) -> Result<(), &'static str> {
        if self.takes_end_mark && !self.is_replica { Ok(()) } else { Err(NO_REPLICAS) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_wants_a_file_and_no_changes_gets_one() {
        let after = |lines: &[&str]| {
            let mut sync_options = SyncOptions::default();
            lines.iter().for_each(|line| _ = sync_options.note(&Vec::from_iter(line.split(' ').map(str::as_bytes))));
            sync_options.allows_file().ok().map(|()| sync_options.skips_keys)
        };
        assert_eq!(after(&["capa eof"]), Some(false));
        assert_eq!(after(&["CAPA EOF", "rdb-only 1", "rdb-filter-only functions"]), Some(true));
        for replica in
            [&[][..], &["listening-port 1", "capa eof"], &["capa eof capa psync2"], &["capa eof", "rdb-filter-only "]]
        {
            assert_eq!(after(replica), None, "{replica:?}");
        }
    }
}
