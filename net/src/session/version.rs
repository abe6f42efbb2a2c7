//! The version of Redis that a node reports.

use std::fmt;
use std::str::FromStr;

/// The version that a node reports unless it is told otherwise.
pub const REDIS_VERSION: &str = "8.4.0";

/// A version of Redis, by which clients decide what they may use: major, minor and patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RedisVersion(pub [u8; 3]);

impl Default for RedisVersion {
    fn default() -> RedisVersion {
        RedisVersion([8, 4, 0])
    }
}

impl fmt::Display for RedisVersion {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(to, "{major}.{minor}.{patch}")
    }
}

impl FromStr for RedisVersion {
    type Err = String;

    /// Missing numbers are 0, because clients expect all three.
    fn from_str(text: &str) -> Result<RedisVersion, String> {
        let (mut version, wrong) = ([0; 3], || format!("{text:?} is not a version such as `8.4.0`"));
        for (nth, number) in text.split('.').enumerate() {
            *version.get_mut(nth).ok_or_else(wrong)? = number.parse().map_err(|_| wrong())?;
        }
        Ok(RedisVersion(version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_has_up_to_three_numbers() {
        assert_eq!(RedisVersion::default().to_string(), REDIS_VERSION);
        assert_eq!(
            ["8", "7.2", "7.4.11"].map(str::parse),
            [[8, 0, 0], [7, 2, 0], [7, 4, 11]].map(RedisVersion).map(Ok)
        );
        assert!(["", "7.", "v7", "7.4.0.1", "7.256"].iter().all(|text| text.parse::<RedisVersion>().is_err()));
    }
}
