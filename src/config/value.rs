//! The kinds of values that settings have, and how each is read and written: for people, and for `CONFIG`.
//!
//! Blanks and quotes around a value are no part of it, and words may be in any letter case. Only a password is taken
//! exactly as it is.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use gridkv_engine::evict::{EvictionPolicy, UnknownPolicy};
use gridkv_engine::hash::ShardCount;
use gridkv_net::text::{bare, is_blank};

use super::units::{digits, format_size, parse_size, parse_time};
use super::{
    Config, CoreSet, Fsync, Io, LinkProtection, PipelineOrder, ReplicationMode, ScanScope, Secret, ServerMode, TlsMode,
    parse_path,
};
use crate::error::ConfigError;

use SettingValue::{
    Address, Choice, Cores, Count, Events, FsyncWhen, IoDriver, Millis, Names, Nodes, Order, OtherAddress, Password,
    Path, Peers, Permissions, Policy, Port, Replicating, Scope, Seconds, Seed, Serving, Shards, Size, SocketPath, Text,
    Threshold, Time, TlsUse, Version, YesNo,
};

/// A reference to a field. The variant says how people write the value, and how Redis does if that differs.
pub(crate) enum SettingValue<'a> {
    /// A listening address: `127.0.0.1:7379`, or `none`.
    Address(&'a mut Option<SocketAddr>),
    /// `auto`, `on`, `off`.
    Choice(&'a mut Option<bool>),
    /// `half`, `all`, `2`, `0-3,6`, `@3`.
    Cores(&'a mut CoreSet),
    /// A whole number.
    Count(&'a mut dyn Unsigned),
    /// Classes of keyspace notifications: `KEA`.
    Events(&'a mut gridkv_engine::events::KeyspaceEvents),
    /// `always`, `5s`, `never`.
    FsyncWhen(&'a mut Option<Fsync>),
    /// `auto`, `io_uring`, `poll`.
    IoDriver(&'a mut Io),
    /// A time: `10ms`. For Redis a number of milliseconds.
    Millis(&'a mut Duration),
    /// Names of this machine, separated by commas.
    Names(&'a mut Vec<String>),
    /// Addresses of other nodes, separated by commas.
    Nodes(&'a mut Vec<String>),
    /// An optional address.
    OtherAddress(&'a mut Option<SocketAddr>),
    /// Never shown.
    Password(&'a mut Option<Secret>),
    /// A file or a directory.
    Path(&'a mut Option<PathBuf>),
    /// `secure` or `either`.
    Peers(&'a mut LinkProtection),
    /// Of a file, in octal: `770`.
    Permissions(&'a mut u32),
    /// `auto`, `on`, `off`.
    Order(&'a mut PipelineOrder),
    /// An eviction policy, by its Redis name.
    Policy(&'a mut EvictionPolicy),
    /// The number of a port.
    Port(&'a mut u16),
    /// `auto`, `log`, `leaderless`.
    Replicating(&'a mut Option<ReplicationMode>),
    /// `auto`, `cluster`, `node`.
    Scope(&'a mut ScanScope),
    /// A time: `10s`. For Redis a number of seconds.
    Seconds(&'a mut Duration),
    /// A number, or `random`.
    Seed(&'a mut Option<u64>),
    /// `auto` or `standalone`.
    Serving(&'a mut ServerMode),
    /// A power of two.
    Shards(&'a mut ShardCount),
    /// A number of bytes: `512mb`.
    Size(&'a mut dyn Unsigned),
    /// A file to listen at, or `none`.
    SocketPath(&'a mut Option<PathBuf>),
    /// A word.
    Text(&'a mut String),
    /// A time, or `off`. For Redis a number of microseconds, or -1.
    Threshold(&'a mut Option<Duration>),
    /// A time: `50us`.
    Time(&'a mut Duration),
    /// `off`, `optional`, `required`.
    TlsUse(&'a mut Option<TlsMode>),
    /// `8.4.0`.
    Version(&'a mut super::RedisVersion),
    /// `yes` or `no`; a flag without a value means `yes`.
    YesNo(&'a mut bool),
}

/// Any unsigned integer.
pub(crate) trait Unsigned {
    /// The value.
    fn get(&self) -> u64;
    /// Sets the value and returns true, unless it is too large.
    fn set(&mut self, value: u64) -> bool;
}

impl<T: Copy + TryFrom<u64> + TryInto<u64>> Unsigned for T {
    fn get(&self) -> u64 {
        (*self).try_into().unwrap_or(u64::MAX)
    }

    fn set(&mut self, value: u64) -> bool {
        T::try_from(value).map(|value| *self = value).is_ok()
    }
}

/// What `CONFIG GET` shows of a password.
const HIDDEN: &str = "(redacted)";

impl SettingValue<'_> {
    pub(super) fn read(self, name: &'static str, written: &str) -> Result<(), ConfigError> {
        let text = bare(written);
        let word = text.to_ascii_lowercase();
        let path = || parse_path(name, written);
        let none_of = |choices: &str| {
            Err(ConfigError::new(name, format!("{text:?} is none of the choices"))
                .with_hint(format!("write {choices}")))
        };
        let may_be_empty =
            matches!(self, Events(_) | Names(_) | Nodes(_) | Password(_) | SocketPath(_) | Text(_) | YesNo(_));
        if text.is_empty() && !may_be_empty {
            let hint = "give a value, or leave the setting out; a variable that is not set is empty in a script";
            return Err(ConfigError::new(name, "the value is empty").with_hint(hint));
        }
        match self {
            Address(place) | OtherAddress(place) => *place = address(name, text)?,
            Choice(place) if word == "auto" => *place = None,
            Choice(place) => {
                let mut is_on = false;
                if YesNo(&mut is_on).read(name, written).is_err() {
                    return none_of("`auto`, `on` or `off`");
                }
                *place = Some(is_on);
            }
            Cores(place) => *place = text.parse()?,
            Count(place) => {
                let digits = digits(text);
                if !digits.as_ref().is_some_and(|digits| digits.parse().is_ok_and(|number| place.set(number))) {
                    let problem = match digits {
                        Some(_) => format!("{text} is too large"),
                        None => format!("{text:?} is not a whole number"),
                    };
                    let hint = "use digits only, without a sign, a unit, commas or points";
                    return Err(ConfigError::new(name, problem).with_hint(hint));
                }
            }
            Events(place) => *place = text.parse().map_err(|problem: String| ConfigError::new(name, problem))?,
            FsyncWhen(place) => {
                // `everysec` and `no` are Redis's words.
                *place = Some(match word.as_str() {
                    "always" => Fsync::Always,
                    "everysec" => Fsync::Every(Duration::from_secs(1)),
                    "never" | "no" => Fsync::Never,
                    _ => Fsync::Every(
                        time(name, text)
                            .map_err(|error| error.with_hint("write `always`, `never`, or a time such as `5s`"))?,
                    ),
                });
            }
            IoDriver(place) => *place = text.parse().map_err(|problem: String| ConfigError::new(name, problem))?,
            Names(place) | Nodes(place) => {
                let nodes = text.split(|c| c == ',' || is_blank(c)).map(bare).filter(|node| !node.is_empty());
                *place = nodes.map(str::to_owned).collect();
            }
            Password(place) => *place = Some(Secret::new(written)),
            Path(place) => *place = Some(path()?),
            Peers(place) => {
                *place = match word.as_str() {
                    "secure" => LinkProtection::Secure,
                    "either" => LinkProtection::Either,
                    _ => return none_of("`secure` or `either`"),
                };
            }
            Policy(place) => {
                *place = text.replace('_', "-").parse().map_err(|known: UnknownPolicy| {
                    ConfigError::new(name, format!("{text:?} is not a policy"))
                        .with_hint(format!("the policies are {known}"))
                })?;
            }
            Permissions(place) => {
                *place = u32::from_str_radix(word.strip_prefix("0o").unwrap_or(text), 8).map_err(|_| {
                    ConfigError::new(name, format!("{text:?} is not a set of permissions"))
                        .with_hint("write three octal digits, such as `770`")
                })?;
            }
            Port(place) => Count(place).read(name, text)?,
            Replicating(place) => {
                *place = match word.as_str() {
                    "auto" => None,
                    "log" => Some(ReplicationMode::Log),
                    "leaderless" => Some(ReplicationMode::Leaderless),
                    _ => return none_of("`log`, `leaderless` or `auto`"),
                };
            }
            Serving(place) => {
                *place = match word.as_str() {
                    "auto" => ServerMode::Auto,
                    "standalone" => ServerMode::Standalone,
                    _ => return none_of("`auto` or `standalone`"),
                };
            }
            Order(place) => {
                *place = match word.as_str() {
                    "auto" => PipelineOrder::Auto,
                    "on" => PipelineOrder::On,
                    "off" => PipelineOrder::Off,
                    _ => return none_of("`auto`, `on` or `off`"),
                }
            }
            Scope(place) => {
                *place = match word.as_str() {
                    "auto" => ScanScope::Auto,
                    "cluster" => ScanScope::Cluster,
                    "node" => ScanScope::Node,
                    _ => return none_of("`cluster`, `node` or `auto`"),
                };
            }
            Seed(place) => {
                *place = None;
                if word != "random" {
                    Count(place.insert(0)).read(name, text)?;
                }
            }
            Shards(place) => {
                let mut count = 0u32;
                Count(&mut count).read(name, text)?;
                *place = Config::shard_count(count)?;
            }
            Size(place) => {
                let bytes = parse_size(text)
                    .map_err(|problem| ConfigError::new(name, problem).with_hint("for example `512mb`"))?;
                if !place.set(bytes) {
                    return Err(ConfigError::new(name, format!("{text} is too large")));
                }
            }
            SocketPath(place) => *place = (!["none", ""].contains(&word.as_str())).then(path).transpose()?,
            Text(place) => *place = text.to_owned(),
            Threshold(place) if word == "off" || word == "-1" => *place = None,
            Threshold(place) => *place = Some(time(name, text)?),
            Millis(place) | Seconds(place) | Time(place) => *place = time(name, text)?,
            TlsUse(place) => {
                *place = Some(match word.as_str() {
                    "off" | "no" | "false" => TlsMode::Off,
                    "optional" => TlsMode::Optional,
                    "required" => TlsMode::Required,
                    _ => return none_of("`off`, `optional` or `required`"),
                });
            }
            Version(place) => *place = text.parse().map_err(|problem: String| ConfigError::new(name, problem))?,
            YesNo(place) => {
                *place = match word.as_str() {
                    "yes" | "y" | "on" | "true" | "1" => true,
                    "no" | "n" | "off" | "false" | "0" | "" => false,
                    _ => {
                        let error = ConfigError::new(name, format!("{text:?} is neither yes nor no"));
                        return Err(error.with_hint("write `yes` or `no`"));
                    }
                };
            }
        }
        Ok(())
    }

    pub(super) fn write(self) -> Option<String> {
        let time = |time: Duration| match time {
            Duration::ZERO => "0".to_owned(),
            time => humantime::format_duration(time).to_string(),
        };
        match self {
            Address(place) => Some(place.map_or("none".to_owned(), |address| address.to_string())),
            Choice(place) => Some(place.map_or("auto", |is_on| if is_on { "on" } else { "off" }).to_owned()),
            Cores(place) => Some(place.to_string()),
            Count(place) => Some(place.get().to_string()),
            Events(place) => Some(place.to_string()).filter(|letters| !letters.is_empty()),
            FsyncWhen(place) => place.map(|fsync| match fsync {
                Fsync::Always => "always".to_owned(),
                Fsync::Never => "never".to_owned(),
                Fsync::Every(interval) => time(interval),
            }),
            IoDriver(place) => Some(place.to_string()),
            Names(place) | Nodes(place) => (!place.is_empty()).then(|| place.join(",")),
            Order(place) => Some(format!("{place:?}").to_ascii_lowercase()),
            OtherAddress(place) => place.map(|address| address.to_string()),
            Password(_) => None,
            Path(place) | SocketPath(place) => place.as_ref().map(|path| path.display().to_string()),
            Peers(place) => Some(format!("{place:?}").to_ascii_lowercase()),
            Permissions(place) => Some(format!("{place:o}")),
            Policy(place) => Some(place.to_string()),
            Port(place) => Some(place.to_string()),
            Replicating(place) => Some(place.map_or("auto".to_owned(), |mode| mode.to_string())),
            Scope(place) => Some(format!("{place:?}").to_ascii_lowercase()),
            Seed(place) => Some(place.map_or("random".to_owned(), |seed| seed.to_string())),
            Serving(place) => Some(place.word().to_owned()).filter(|word| !word.is_empty()),
            Shards(place) => Some(place.get().to_string()),
            Size(place) => Some(format_size(place.get())),
            Text(place) => (!place.is_empty()).then(|| place.clone()),
            Threshold(place) => Some(place.map_or("off".to_owned(), time)),
            Millis(place) | Seconds(place) | Time(place) => Some(time(*place)),
            TlsUse(place) => place.map(|mode| format!("{mode:?}").to_ascii_lowercase()),
            Version(place) => Some(place.to_string()),
            YesNo(place) => Some(if *place { "yes" } else { "no" }.to_owned()),
        }
    }

    /// The value as `CONFIG GET` shows it.
    pub(crate) fn write_for_redis(self) -> String {
        match self {
            // Rounded up, as are seconds, because 0 has another meaning.
            Millis(place) => place.as_micros().div_ceil(1000).to_string(),
            Password(place) => place.as_ref().map_or("", |_| HIDDEN).to_owned(),
            Seconds(place) => place.as_millis().div_ceil(1000).to_string(),
            Size(place) => place.get().to_string(),
            Threshold(place) => place.map_or("-1".to_owned(), |least| least.as_micros().to_string()),
            other => other.write().unwrap_or_default(),
        }
    }

    /// Parses a value of `CONFIG SET`.
    pub(crate) fn read_for_redis(self, text: &str) -> Result<(), String> {
        let number = |least: i64| match digits(bare(text)).as_deref().unwrap_or(bare(text)).parse::<i64>() {
            Ok(number) if number >= least => Ok(number),
            Ok(_) => Err(format!("argument must be {least} or more")),
            Err(_) => Err("argument couldn't be parsed into an integer".to_owned()),
        };
        let is_number = bare(text).starts_with(|c: char| c.is_ascii_digit());
        let has_unit = is_number && digits(bare(text)).is_none();
        match self {
            Millis(place) | Seconds(place) if has_unit => *place = parse_time(text)?,
            Threshold(place) if has_unit => *place = Some(parse_time(text)?),
            Threshold(place) if bare(text).eq_ignore_ascii_case("off") => *place = None,
            Text(place) => *place = text.to_owned(),
            Serving(place) if text.is_empty() => *place = ServerMode::Inherited,
            Millis(place) => *place = Duration::from_millis(number(0)?.unsigned_abs()),
            // Some tools read all settings and write them back.
            Password(_) if text == HIDDEN => return Err(format!("{HIDDEN} stands for the password; give a new one")),
            Password(place) => *place = (!text.is_empty()).then(|| Secret::new(text)),
            Seconds(place) => *place = Duration::from_secs(number(0)?.unsigned_abs()),
            Size(place) => {
                let bytes = parse_size(text).map_err(|why| match is_number {
                    true => format!("argument must be a memory value: {why}"),
                    false => "argument must be a memory value".to_owned(),
                })?;
                if !place.set(bytes) {
                    return Err(format!("{text} is too large"));
                }
            }
            Policy(place) => {
                *place = bare(text)
                    .replace('_', "-")
                    .parse()
                    .map_err(|known: UnknownPolicy| format!("argument must be one of these: {known}"))?;
            }
            Threshold(place) => *place = u64::try_from(number(-1)?).ok().map(Duration::from_micros),
            Count(place) => {
                if !place.set(number(0)?.unsigned_abs()) {
                    return Err(format!("{text} is too large"));
                }
            }
            other => other.read("", text).map_err(|error| error.problem)?,
        }
        Ok(())
    }
}

fn time(name: &'static str, text: &str) -> Result<Duration, ConfigError> {
    parse_time(text).map_err(|problem| {
        ConfigError::new(name, problem).with_hint("write a number with its unit, such as `50us` or `1.5h`")
    })
}

fn address(name: &'static str, text: &str) -> Result<Option<SocketAddr>, ConfigError> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(None);
    }
    let wrong = || {
        let hint = match text.trim_start_matches(':').parse::<u16>() {
            Ok(port) => {
                format!("write `127.0.0.1:{port}` for this machine alone, `0.0.0.0:{port}` for all networks")
            }
            Err(_) if text.contains("://") => "write only the address and the port, not a URL".to_owned(),
            Err(_) if text.contains('/') => "a path for Redis clients is set by `unixsocket`".to_owned(),
            Err(_) => "write an address and a port such as `127.0.0.1:7379` or `[::1]:7379`, or `none`".to_owned(),
        };
        ConfigError::new(name, format!("{text:?} is not an address")).with_hint(hint)
    };
    if let Ok(address) = text.parse() {
        return Ok(Some(address));
    }
    // A name such as `localhost:7379`. The system resolves it only if it looks like one.
    let plain = |c: char| c.is_ascii_alphanumeric() || "-._:".contains(c);
    if !text.contains(':') || !text.chars().all(plain) {
        return Err(wrong());
    }
    text.to_socket_addrs().ok().and_then(|mut found| found.next()).map(Some).ok_or_else(wrong)
}
