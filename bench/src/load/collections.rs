//! The five types of collections, and the commands that differ only by type.

use crate::load::requests::command;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LoadedType {
    Hash,
    List,
    Set,
    Zset,
    Stream,
}

impl LoadedType {
    pub(crate) const ALL: [LoadedType; 5] = [Self::Hash, Self::List, Self::Set, Self::Zset, Self::Stream];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::Zset => "zset",
            Self::Stream => "stream",
        }
    }

    /// The command that counts the elements of a key.
    pub(crate) fn count(self, key: &str) -> String {
        match self {
            Self::Hash => format!("HLEN {key}"),
            Self::List => format!("LLEN {key}"),
            Self::Set => format!("SCARD {key}"),
            Self::Zset => format!("ZCARD {key}"),
            Self::Stream => format!("XLEN {key}"),
        }
    }

    /// The command that reads a key whole.
    pub(crate) fn read_whole(self, key: &str) -> String {
        match self {
            Self::Hash => format!("HGETALL {key}"),
            Self::List => format!("LRANGE {key} 0 -1"),
            Self::Set => format!("SMEMBERS {key}"),
            Self::Zset => format!("ZRANGE {key} 0 -1 WITHSCORES"),
            Self::Stream => format!("XRANGE {key} - +"),
        }
    }
}

/// A command as RESP. One blank separates its words.
pub(crate) fn encoded(line: &str) -> Vec<u8> {
    let mut request = Vec::with_capacity(2 * line.len());
    command(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>(), &mut request);
    request
}
