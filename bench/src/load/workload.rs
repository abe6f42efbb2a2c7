//! The operations of a load.
//!
//! | kind | what is sent | counts as |
//! |---|---|---|
//! | `get` | GET of a key from the distribution | read |
//! | `set` | SET of such a key | write |
//! | `insert` | SET of a new key | write |
//! | `rmw` | GET, and after its reply SET of the same key; one operation with one latency | read-modify-write |
//! | `del` | DEL | write |
//! | `incr` | INCR of a counter beside such a key; only `cluster` sends it | write |
//!
//! The YCSB core workloads are such mixes with a distribution. E scans a range of ordered keys, which a hash table
//! does not have, so it is refused.

use std::fmt;
use std::str::FromStr;

use rand::RngExt;
use rand::rngs::SmallRng;

use crate::load::distribution::KeyDistribution;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum OperationKind {
    Get,
    Set,
    Insert,
    Rmw,
    Del,
    Incr,
}

impl OperationKind {
    pub(crate) const ALL: [OperationKind; 6] = [
        OperationKind::Get,
        OperationKind::Set,
        OperationKind::Insert,
        OperationKind::Rmw,
        OperationKind::Del,
        OperationKind::Incr,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            OperationKind::Get => "get",
            OperationKind::Set => "set",
            OperationKind::Insert => "insert",
            OperationKind::Rmw => "rmw",
            OperationKind::Del => "del",
            OperationKind::Incr => "incr",
        }
    }
}

/// Kinds of operations with weights.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OperationMix {
    parts: Vec<(OperationKind, u32)>,
    total: u64,
}

impl OperationMix {
    pub(crate) fn new(parts: Vec<(OperationKind, u32)>) -> Result<OperationMix, String> {
        let parts: Vec<_> = parts.into_iter().filter(|p| p.1 > 0).collect();
        let total: u64 = parts.iter().map(|p| u64::from(p.1)).sum();
        if total == 0 {
            return Err("at least one weight must be above 0".into());
        }
        Ok(OperationMix { parts, total })
    }

    pub(crate) fn only(kind: OperationKind) -> OperationMix {
        OperationMix { parts: vec![(kind, 1)], total: 1 }
    }

    #[inline]
    pub(crate) fn next(&self, random: &mut SmallRng) -> OperationKind {
        if let [(kind, _)] = self.parts[..] {
            return kind;
        }
        let mut left = random.random_range(..self.total);
        for &(kind, weight) in &self.parts {
            if left < u64::from(weight) {
                return kind;
            }
            left -= u64::from(weight);
        }
        unreachable!("the draw lies below the sum of the weights")
    }

    pub(crate) fn has(&self, kind: OperationKind) -> bool {
        self.parts.iter().any(|p| p.0 == kind)
    }

    /// Whether some operations expect to find keys.
    pub(crate) fn reads(&self) -> bool {
        self.has(OperationKind::Get) || self.has(OperationKind::Rmw)
    }

    /// The YCSB core workload of that letter, with its distribution.
    pub(crate) fn ycsb(letter: &str) -> Result<(OperationMix, KeyDistribution), String> {
        let zipf = KeyDistribution::Zipf(0.99);
        let (parts, distribution) = match letter.to_ascii_lowercase().as_str() {
            "a" => (vec![(OperationKind::Get, 50), (OperationKind::Set, 50)], zipf),
            "b" => (vec![(OperationKind::Get, 95), (OperationKind::Set, 5)], zipf),
            "c" => (vec![(OperationKind::Get, 100)], zipf),
            "d" => (vec![(OperationKind::Get, 95), (OperationKind::Insert, 5)], KeyDistribution::Latest(0.99)),
            "e" => {
                return Err(
                    "workload E scans ranges of ordered keys, which a hash table does not have; use a, b, c, d or f"
                        .into(),
                );
            }
            "f" => (vec![(OperationKind::Get, 50), (OperationKind::Rmw, 50)], zipf),
            _ => return Err("the YCSB core workloads are a, b, c, d and f".into()),
        };
        Ok((OperationMix::new(parts)?, distribution))
    }

    /// Parses `reads:writes`.
    pub(crate) fn ratio(text: &str) -> Result<OperationMix, String> {
        let (reads, writes) = text.split_once(':').ok_or("write a ratio as READS:WRITES, such as 9:1")?;
        let number = |t: &str| t.parse::<u32>().map_err(|_| format!("'{t}' is not a whole number"));
        OperationMix::new(vec![(OperationKind::Get, number(reads)?), (OperationKind::Set, number(writes)?)])
    }
}

impl FromStr for OperationMix {
    type Err = String;

    fn from_str(text: &str) -> Result<OperationMix, String> {
        if text.starts_with(|c: char| c.is_ascii_digit()) {
            return OperationMix::ratio(text);
        }
        let parts = text
            .split(',')
            .map(|part| {
                let (name, weight) = part.split_once(['=', ':']).unwrap_or((part, "1"));
                let kind = OperationKind::ALL
                    .into_iter()
                    .find(|&kind| kind != OperationKind::Incr && kind.name() == name.trim().to_ascii_lowercase())
                    .ok_or_else(|| format!("unknown operation '{name}'; use get, set, insert, rmw or del"))?;
                Ok((kind, weight.parse().map_err(|_| format!("'{weight}' is not a whole number"))?))
            })
            .collect::<Result<Vec<_>, String>>()?;
        OperationMix::new(parts)
    }
}

impl fmt::Display for OperationMix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (kind, weight)) in self.parts.iter().enumerate() {
            let share = f64::from(*weight) * 100.0 / self.total as f64;
            let comma = if i > 0 { ", " } else { "" };
            match share {
                100.0 => write!(f, "{}", kind.name())?,
                _ => write!(f, "{comma}{} {} %", kind.name(), (share * 100.0).round() / 100.0)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::random::seeded;

    #[test]
    fn mixes_are_read() {
        assert_eq!("get".parse::<OperationMix>(), Ok(OperationMix::only(OperationKind::Get)));
        assert_eq!("get:90,set:10".parse::<OperationMix>(), OperationMix::ratio("90:10"));
        assert_eq!("get=90,set=10".parse::<OperationMix>(), OperationMix::ratio("90:10"));
        assert_eq!("1:0".parse(), Ok(OperationMix::only(OperationKind::Get)));
        for text in ["", "get:0", "lpush", "get:x"] {
            assert!(text.parse::<OperationMix>().is_err(), "{text}");
        }
        for text in ["1", "0:0", "a:b"] {
            assert!(OperationMix::ratio(text).is_err(), "{text}");
        }
    }

    #[test]
    fn draws_have_the_shares_of_the_mix() {
        let mix: OperationMix = "get:70,set:20,rmw:10".parse().unwrap();
        let mut random = seeded(4, 4);
        let mut counts = [0u32; 5];
        for _ in 0..100_000 {
            counts[mix.next(&mut random) as usize] += 1;
        }
        for (kind, expected) in
            [(OperationKind::Get, 70_000.0), (OperationKind::Set, 20_000.0), (OperationKind::Rmw, 10_000.0)]
        {
            assert!((f64::from(counts[kind as usize]) / expected - 1.0).abs() < 0.05, "{counts:?}");
        }
    }

    #[test]
    fn core_workloads_are_those_of_ycsb() {
        assert!(OperationMix::ycsb("e").unwrap_err().contains("scans"));
        assert!(OperationMix::ycsb("D").unwrap().0.has(OperationKind::Insert));
        assert_eq!(OperationMix::ycsb("d").unwrap().1, KeyDistribution::Latest(0.99));
        assert!(OperationMix::ycsb("f").unwrap().0.has(OperationKind::Rmw));
        assert!(OperationMix::ycsb("z").is_err());
    }
}
