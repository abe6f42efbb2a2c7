//! Reads the settings of the process from four layers; [`gridkv::config::table`] describes each setting.
//!
//! ```text
//!   --max-pending 100   >   GRIDKV_MAX_PENDING=100   >   max_pending = 100 in the file   >   the default
//! ```
//!
//! Every layer provides text, so a value means the same in each of them. [`gridkv::config`] checks whether the
//! values make sense.
//!
//! Only the effective value is checked; a value that a higher layer overrides may be invalid. An unknown flag or key in
//! the file is an error. An unknown variable only causes a line in the log, because other programs set variables too.
//! But the variable of a setting that was removed is an error.

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::Path;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};
use gridkv::config::table::{ProcessConfig, SETTINGS, Setting, UNSAID_ORIGINS, retired};
use gridkv::config::{
    BackupSchedule, DataConfig, Fsync, SCRATCH_BACKEND, Secret, SystemMemory, format_size, is_on_disk,
};
use gridkv::{ConfigError, DirectoryFacts, EvictionPolicy, StorageKind};
use gridkv_net::text::password::{self, PasswordFile};
use gridkv_net::trust::exposure;
use toml::Value;

use crate::admin;
use crate::backup;
use crate::client::ADDRESS_OPTIONS;
use crate::compare::{self, ServerComparison};
use crate::export::follow::{self, FollowOrder};
use crate::export::{self, Export};
use crate::flag::flag;
use crate::health::{self, HealthCheck};
use crate::import::live::{self, LiveImport};
use crate::import::{self, Import};
use crate::logging::{self, Format};
use crate::manual;
use crate::offline::{self, DirectoryOrder};
use crate::refusal::Refusal;
use crate::secret;
use crate::settings_file::{self, closest};
use crate::storage;

/// What the process must do.
#[derive(Debug)]
pub(crate) enum Order {
    /// Run a node.
    Run(Box<Settings>),
    /// Print this text and end.
    Print(String),
    /// Send a request to a running node.
    Admin(admin::Request),
    /// Ask a running node whether it is ready.
    Health(HealthCheck),
    /// Send the contents of a file to a running node.
    Import(Import),
    /// Copy the keys of a running Redis or Valkey to a running node.
    LiveImport(Box<LiveImport>),
    /// Write the keys of a running node to a file.
    Export(Export),
    /// Keep a Redis or Valkey equal to a running node.
    Follow(Box<FollowOrder>),
    /// Compare the data of two servers.
    Compare(Box<ServerComparison>),
    /// Make, list or check backups outside of a node.
    Place(backup::PlaceOrder),
    /// Look at data on disk, or copy it.
    Directory(DirectoryOrder),
    /// Make or change the secret of a cluster.
    Secret(secret::Request),
}

/// All settings of the process, checked.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) config: gridkv::Config,
    /// The log filter.
    pub(crate) log_level: String,
    /// The log format.
    pub(crate) log_format: Format,
    /// What was fitted to the control group, for the log.
    pub(crate) fitted: Option<String>,
    /// Warnings to write when the log has started.
    pub(crate) warnings: Vec<String>,
    /// What they were made of.
    pub(crate) read: ReadSettings,
}

/// What the layers say, before the node's directory, its cluster and its machine complete it. A file may be a pipe, so
/// it is read only once.
#[derive(Clone, Debug)]
pub(crate) struct ReadSettings {
    told: ProcessConfig,
    given: Vec<Given>,
    system: SystemMemory,
    log_format: Format,
    warnings: Vec<String>,
}

/// The source of a value that is not the default; later sources override earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    File,
    Environment,
    Flag,
}

/// A value from one source.
#[derive(Clone, Debug)]
struct Given {
    setting: &'static Setting,
    source: Source,
    text: String,
}

impl Given {
    /// Names the source for an error.
    fn origin(&self) -> String {
        match self.source {
            Source::File => "file".to_owned(),
            Source::Environment => format!("environment: {}", self.setting.variable()),
            Source::Flag => format!("flag: --{}", self.setting.flag()),
        }
    }
}

/// Reads the command line and environment of this process.
///
/// An invalid command line ends the process with code 2; `--help` ends it with 0.
pub(crate) fn from_process() -> Result<Order, Refusal> {
    let matches = command().try_get_matches().unwrap_or_else(|error| misunderstood(&error));
    if let Some(("admin", below)) = matches.subcommand() {
        return Ok(Order::Admin(admin::request(below)));
    }
    if let Some(("health", below)) = matches.subcommand() {
        return Ok(Order::Health(health::request(below)));
    }
    if let Some(("export", below)) = matches.subcommand() {
        let into_server = follow::order(below).map(|order| Order::Follow(Box::new(order)));
        return Ok(into_server.unwrap_or_else(|| Order::Export(export::export(below))));
    }
    if let Some(("compare", below)) = matches.subcommand() {
        return Ok(Order::Compare(Box::new(compare::comparison(below))));
    }
    if let Some(("import", below)) = matches.subcommand() {
        let from_server = live::order(below).map(|order| Order::LiveImport(Box::new(order)));
        return Ok(from_server.unwrap_or_else(|| Order::Import(import::import(below))));
    }
    if let Some(order) = matches.subcommand().and_then(|(name, below)| backup::order(name, below)) {
        return Ok(Order::Place(order));
    }
    if let Some(order) = matches.subcommand().and_then(|(name, below)| offline::order(name, below)) {
        return Ok(Order::Directory(order));
    }
    if let Some(("secret", below)) = matches.subcommand() {
        return Ok(Order::Secret(secret::request(below)));
    }
    if let Some(text) = manual::run(&matches, command) {
        return text.map(Order::Print);
    }
    let environment: HashMap<String, OsString> =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value))).collect();
    from(&matches, &environment, SystemMemory::read())
}

/// Ends the process with an error. Suggests the right setting if the name is misspelled or Redis's.
fn misunderstood(error: &clap::Error) -> ! {
    let word = |kind| match error.get(kind) {
        Some(ContextValue::String(word)) => Some(word.as_str()),
        _ => None,
    };
    let unknown_flag = word(ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument);
    if let Some(tool) = std::env::args().nth(1).and_then(|first| command().find_subcommand(first).cloned()) {
        let is_address = |flag: &&str| ADDRESS_OPTIONS.contains(&flag.trim_start_matches('-'));
        if let Some(flag) = unknown_flag.filter(is_address)
            && let Some(own) = tool.get_arguments().filter_map(Arg::get_long).find(is_address)
        {
            eprintln!("error: unknown flag {flag}\nhint: `{}` takes the node's address as --{own}", tool.get_name());
            std::process::exit(2);
        }
        if let Some(word) = unknown_flag.filter(|word| tool.get_name() == "backup" && !word.starts_with('-')) {
            // It may be an address with a password, so it is shown only if it could name a backup.
            let shown = if gridkv_engine::disk::is_backup_name(word) { word } else { "the place" };
            eprintln!("error: {shown} needs --to before it");
            eprintln!("hint: write `--to PLACE`; for a backup on the disk of the node, use `gridkv-node admin backup`");
            std::process::exit(2);
        }
    } else {
        if let Some(flag) = unknown_flag {
            eprintln!(
                "error: unknown flag {flag}\nhint: {}",
                closest(flag.trim_start_matches('-'), |setting| format!("--{}", setting.flag()))
            );
            std::process::exit(2);
        }
        if let Some(word) = word(ContextKind::InvalidSubcommand) {
            eprintln!("error: {word:?} is not a flag");
            let before = std::env::args_os().take_while(|arg| arg != word).last().unwrap_or_default();
            let switch = SETTINGS.iter().find(|it| it.is_switch() && before == format!("--{}", it.flag()).as_str());
            match switch {
                Some(switch) => eprintln!("hint: write `--{0}={word}`; `--{0}` alone turns it on", switch.flag()),
                None if admin::command().find_subcommand(word).is_some() => {
                    eprintln!("hint: it is a command for a running node: `gridkv-node admin {word}`");
                }
                None if word.ends_with(".conf") => {
                    eprintln!("hint: a redis.conf is not read; `--config {word}` says what to write instead");
                }
                None => eprintln!(
                    "hint: for a port write `--listen 127.0.0.1:7379`, for a file with settings `--config PATH`"
                ),
            }
            std::process::exit(2);
        }
    }
    error.exit()
}

/// Defines the command line.
pub(crate) fn command() -> Command {
    let mut command = Command::new("gridkv-node")
        .version(env!("BUILD_VERSION"))
        .about("An in-memory key-value server that speaks Redis's protocol: one thread per CPU core, nothing shared.")
        .after_help(
            "Every setting can also be an environment variable (GRIDKV_MAXMEMORY=4gb) or a line of the file that \
             --config names (maxmemory = \"4gb\"). A flag beats the environment, which beats the file.\n\n\
             Stop it with Ctrl-C, SIGTERM, or the command SHUTDOWN. It keeps its data in ./gridkv-data, unless \
             --dir or --backend says otherwise.",
        )
        .arg(
            Arg::new("config")
                .long("config")
                .value_name("PATH")
                .help("TOML file with settings, such as docs/gridkv.example.toml [env: GRIDKV_CONFIG]")
                .help_heading("Configuration"),
        )
        .arg(
            flag("print-config", "Print all settings as a TOML file, with the source of each value, and exit")
                .help_heading("Configuration"),
        )
        .subcommand(admin::command())
        .subcommand(health::command())
        .subcommands(backup::commands())
        .subcommand(import::command())
        .subcommand(export::command())
        .subcommand(compare::command())
        .subcommands(offline::commands())
        .subcommand(secret::command())
        .subcommands(manual::commands())
        .disable_help_subcommand(true)
        .args_conflicts_with_subcommands(true);
    let defaults = defaults();
    for setting in SETTINGS {
        let default = setting.show(&defaults).map_or(String::new(), |value| format!(" [default: {value}]"));
        let mut arg = Arg::new(setting.name)
            .long(setting.flag())
            .value_name(setting.placeholder())
            .help(format!("{}{default}", setting.help))
            .help_heading(setting.group)
            // `--requirepass -secret` is a password, not a flag.
            .allow_hyphen_values(true);
        if setting.name == "max_connections" {
            arg = arg.visible_alias("maxclients");
        }
        if setting.is_list() {
            arg = arg.action(ArgAction::Append);
        }
        if setting.is_switch() {
            // Without `=` the next word would be its value.
            arg = arg.num_args(0..=1).require_equals(true).default_missing_value("yes");
        }
        command = command.arg(arg);
    }
    command
}

/// The defaults of the process.
fn defaults() -> ProcessConfig {
    let mut told = ProcessConfig::default();
    storage::choose(&mut told, |_| false, |_| DirectoryFacts::default(), None);
    add_cluster(&mut told, false).and_then(|()| complete(&mut told)).expect("the defaults make sense");
    told
}

/// Combines the layers.
fn from(flags: &ArgMatches, environment: &HashMap<String, OsString>, system: SystemMemory) -> Result<Order, Refusal> {
    let variable = |name: &str| -> Result<Option<String>, Refusal> {
        let Some(value) = environment.get(name) else { return Ok(None) };
        let text = value.to_str().ok_or_else(|| Refusal::new(format!("{name}: its value is not UTF-8 text")))?;
        Ok(Some(text.to_owned()))
    };
    let path = match flags.get_one::<String>("config") {
        Some(path) => Some(path.clone()),
        None => variable("GRIDKV_CONFIG")?,
    };
    let path = path.map(|text| gridkv::config::parse_path("config", &text)).transpose().map_err(gridkv::Error::from)?;
    let file = path.as_deref().map(settings_file::read).transpose()?.unwrap_or_default();
    refuse_retired(environment)?;

    let mut given: Vec<Given> = Vec::new();
    for setting in SETTINGS {
        if let Some(texts) = flags.get_many::<String>(setting.name) {
            // One text, except for the setting that may be repeated.
            let texts: Vec<&str> = texts.map(String::as_str).collect();
            given.push(Given { setting, source: Source::Flag, text: texts.join(",") });
        } else if let Some(text) = variable(&setting.variable())? {
            given.push(Given { setting, source: Source::Environment, text });
        } else if let Some(text) = file.get(setting.name) {
            given.push(Given { setting, source: Source::File, text: text.clone() });
        }
    }
    one_password(&mut given, ["requirepass", "requirepass_file"])?;
    one_password(&mut given, ["sentinel_password", "sentinel_password_file"])?;
    let origin = |name: &str| given.iter().find(|given| given.setting.name == name).map(Given::origin);
    let refuse = |error: ConfigError| Refusal {
        message: match origin(error.setting) {
            Some(origin) => format!("{}: {} ({origin})", error.setting, error.problem),
            None => format!("{}: {}", error.setting, error.problem),
        },
        hint: error.hint,
    };

    let (mut told, mut warnings) = (ProcessConfig::default(), Vec::new());
    for given in &given {
        given.setting.set(&mut told, &given.text).map_err(refuse)?;
        warnings.extend(given.setting.doubt(&given.text));
        if let (Source::File, "PATH", Some(file)) = (given.source, given.setting.placeholder(), &path)
            && let Some(written) = given.setting.show(&told)
        {
            let (beside, warning) = settings_file::locate(given.setting, Path::new(&written), file);
            beside.map(|beside| given.setting.set(&mut told, &beside)).transpose().map_err(refuse)?;
            warnings.extend(warning);
        }
    }
    let log_level = logging::check_level(&told.node.log_level).map_err(refuse)?;
    let log_format = told.log_format.parse().map_err(refuse)?;
    (told.log_level, told.node.log_level) = (log_level.clone(), log_level);
    if let Some(client) = given.iter().find(|given| given.setting.name == "advertise_client")
        && origin("advertise_hostname").is_none()
    {
        told.node.advertise_hostname = host_in(&client.text).to_owned();
    }
    told.log_format.make_ascii_lowercase();
    told.node.backend = told.node.backend.to_ascii_lowercase().replace('_', "-");
    told.node.masterauth.take_if(|password| password.as_bytes().is_empty());
    for (name, path, password) in [
        ("requirepass_file", &told.requirepass_file, &mut told.node.requirepass),
        ("sentinel_password_file", &told.sentinel_password_file, &mut told.node.sentinel_password),
    ] {
        let Some(path) = path else { continue };
        let file = PasswordFile::read(path).map_err(|error| {
            refuse(ConfigError::new(name, format!("{}: {error}", path.display())).with_hint(error.hint))
        })?;
        warnings.extend(file.warning.map(|warning| format!("{name}: {}: {warning}", path.display())));
        *password = Some(Secret::new(file.password));
    }
    let is_cache = told.node.backend == "cache";
    if is_cache && origin("maxmemory_policy").is_some() && told.node.eviction == EvictionPolicy::NoEviction {
        let error = ConfigError::new("maxmemory_policy", "`noeviction` contradicts the backend `cache`, which evicts");
        return Err(refuse(error.with_hint("leave one of the two out")));
    }
    let majority = told.cluster.replicas / 2 + 1;
    if origin("write_quorum").is_none() {
        told.cluster.write_quorum = majority;
    }
    if origin("read_quorum").is_none() {
        told.cluster.read_quorum = majority;
    }
    warnings.extend(strays(environment));
    warnings.extend(
        told.requirepass_file.iter().chain(&told.sentinel_password_file).filter_map(|path| exposure::warning(path)),
    );
    settle(ReadSettings { told, given, system, log_format, warnings }, None, flags.get_flag("print-config"))
}

impl ReadSettings {
    /// The configuration for a cluster that has refused the node for its backend.
    pub(crate) fn for_cluster(self, storage: StorageKind) -> Result<gridkv::Config, Refusal> {
        match settle(self, Some(storage), false)? {
            Order::Run(settings) => Ok(settings.config),
            _ => unreachable!("nothing is to be printed"),
        }
    }

    /// Whether nobody has named the node's directory.
    pub(crate) fn has_default_dir(&self) -> bool {
        self.given.iter().all(|given| given.setting.name != "dir")
    }
}

/// Completes and checks the settings.
fn settle(read: ReadSettings, of_cluster: Option<StorageKind>, is_printed: bool) -> Result<Order, Refusal> {
    let ReadSettings { mut told, given, system, log_format, mut warnings } = read.clone();
    let origin = |name: &str| given.iter().find(|given| given.setting.name == name).map(Given::origin);
    let found = storage::choose(&mut told, |name| origin(name).is_some(), DirectoryFacts::of, of_cluster);
    if let Some(dir) = told.cluster.dir.as_ref().filter(|_| found.was_in_memory && told.peer_listen.is_none()) {
        let problem = format!("{dir:?} has users and settings that a node with `peer_listen = none` does not read");
        return Err(Refusal::new(problem)
            .with_hint("leave `peer_listen` out: a single node then opens no peer port; or choose another directory"));
    }
    add_cluster(&mut told, origin("peer_listen").is_some() || found.has_peers)?;
    let fitted = system.group.map(|group| told.node.fit_into_group(group, |name| origin(name).is_some()));
    if let (None, Some(machine), None) = (&fitted, system.machine, origin("maxmemory_clients")) {
        told.node.fit_into_machine(machine);
    }
    let fitted = fitted.unwrap_or_default();
    let wanted = told.node.limits.max_value;
    complete(&mut told)?;
    told.node.validate()?;
    let longest = told.node.limits.max_value;
    if longest < wanted && origin("max_value").is_some() {
        warnings.push(format!(
            "max_value is lowered to {}: nodes of a cluster do not send longer values to each other (a node that \
             never has peers: --peer-listen none)",
            format_size(longest as u64)
        ));
    }
    let unsaid = |name: &str| UNSAID_ORIGINS[usize::from(fitted.contains(&name))].to_owned();
    let source = |name: &str| origin(name).unwrap_or_else(|| unsaid(name));
    let of_file =
        |name| if name == "requirepass" && told.requirepass_file.is_some() { "requirepass_file" } else { name };
    let shown =
        |setting: &Setting| (setting.name, setting.show(&told).unwrap_or_default(), source(of_file(setting.name)));
    told.node.origins = SETTINGS.iter().map(shown).collect();
    if is_printed {
        let settings = print(&told, source);
        warnings.extend(told.node.memory_warning(system));
        // A node that starts says this by itself.
        let odd = told.node.requirepass.as_ref().and_then(|given| password::suspicion(given.as_bytes()));
        warnings.extend(odd.map(|what| format!("the password of `requirepass` {what}")));
        let warnings = warnings.iter().map(|warning| format!("# {warning}\n"));
        return Ok(Order::Print(settings + &warnings.collect::<String>()));
    }
    let fitted = system.group.and_then(|group| describe_fitted(&told, group, &fitted));
    Ok(Order::Run(Box::new(Settings {
        config: told.node,
        log_level: told.log_level,
        log_format,
        fitted,
        warnings,
        read,
    })))
}

/// The line of the log about the settings that follow from a control group of `group` bytes, if any do.
fn describe_fitted(told: &ProcessConfig, group: u64, names: &[&str]) -> Option<String> {
    let fitted = SETTINGS.iter().filter(|setting| names.contains(&setting.name));
    let values: Vec<String> = fitted.filter_map(|it| Some(format!("{} {}", it.name, it.show(told)?))).collect();
    let (group, values) = (format_size(group), values.join(", "));
    (!values.is_empty()).then(|| format!("the control group limits memory to {group}, so this node takes {values}"))
}

/// Adds the cluster to the node's configuration. `has_port`: the peer port is given, or the directory has peers.
fn add_cluster(told: &mut ProcessConfig, has_port: bool) -> Result<(), Refusal> {
    match told.peer_listen {
        Some(peer_listen) => {
            told.cluster.peer_listen = peer_listen;
            told.cluster.has_peer_port = has_port || !told.cluster.seeds.is_empty() || told.cluster.advertise.is_some();
            // Its cluster would have to be leaderless.
            let needs_none = told.node.backend == SCRATCH_BACKEND && told.cluster.replication.is_none();
            told.node.cluster = (told.cluster.has_peer_port || !needs_none).then(|| told.cluster.clone());
        }
        None if told.cluster.seeds.is_empty() => told.node.cluster = None,
        None => {
            return Err(Refusal::new("seed: a node with `peer_listen = none` cannot join a cluster")
                .with_hint("set `peer_listen` to an address, such as `0.0.0.0:7380`, or leave `seed` out"));
        }
    }
    Ok(())
}

/// Adds the data on disk to the node's configuration, and what follows from other settings.
fn complete(told: &mut ProcessConfig) -> Result<(), Refusal> {
    told.node.data = data(told)?;
    let lasting = told.node.data.as_ref().filter(|_| told.node.backend != SCRATCH_BACKEND);
    told.fsync = lasting.map(|data| data.fsync);
    told.node.complete();
    Ok(())
}

/// Other variables with a purpose: here, for `gridkv-node admin`, for the tests, and for the build.
const OTHER_VARIABLES: [&str; 7] = [
    "GRIDKV_COMMIT",
    "GRIDKV_CONFIG",
    "GRIDKV_NODE",
    "GRIDKV_PASSWORD",
    "GRIDKV_FROM_PASSWORD",
    "GRIDKV_INTO_PASSWORD",
    "GRIDKV_WITH_PASSWORD",
];

/// Fails if a variable names a setting that was removed: its value would silently stop to count.
fn refuse_retired(environment: &HashMap<String, OsString>) -> Result<(), Refusal> {
    let found = environment.keys().filter_map(|name| Some((name, retired(name.strip_prefix("GRIDKV_")?)?)));
    found.min().map_or(Ok(()), |(name, advice)| {
        Err(Refusal::new(format!("the environment variable {name} names no setting")).with_hint(advice))
    })
}

/// A warning for each variable that looks like a setting but is none.
fn strays(environment: &HashMap<String, OsString>) -> Vec<String> {
    let is_known = |name: &str| OTHER_VARIABLES.contains(&name) || SETTINGS.iter().any(|it| it.variable() == name);
    let mut strays: Vec<String> = environment
        .iter()
        .filter(|(name, value)| {
            name.to_ascii_uppercase().starts_with("GRIDKV_") && !is_known(name) && !is_service(name, value)
        })
        .map(|(name, _)| {
            let hint = closest(&name["GRIDKV_".len()..], Setting::variable);
            format!("the environment variable {name} has no effect, because there is no such setting; {hint}")
        })
        .collect();
    strays.sort();
    strays
}

/// Whether Kubernetes sets this variable, for a Service whose name begins with `gridkv`: `GRIDKV_SERVICE_HOST`,
/// `GRIDKV_PORT=tcp://10.0.0.1:7379`, `GRIDKV_PORT_7379_TCP_ADDR`, `GRIDKV_CLIENTS_SERVICE_PORT_RESP`.
fn is_service(name: &str, value: &OsString) -> bool {
    let is_link = ["tcp://", "udp://", "sctp://"].iter().any(|begin| value.to_string_lossy().starts_with(begin));
    let is_port = name.rsplit_once("_PORT_").is_some_and(|(_, port)| port.starts_with(|c: char| c.is_ascii_digit()));
    is_link || is_port || name.ends_with("_SERVICE_HOST") || name.contains("_SERVICE_PORT")
}

/// Where to keep data, if the backend keeps it on disk.
fn data(told: &ProcessConfig) -> Result<Option<DataConfig>, Refusal> {
    let (backend, fsync) = (&told.node.backend, told.fsync);
    // Next to the node's other files in its directory.
    let dir = told.cluster.dir.as_ref().map(|dir| dir.join("data"));
    if !is_on_disk(backend) || backend == SCRATCH_BACKEND {
        if let Some(dir) = dir.filter(|dir| std::fs::read_dir(dir).is_ok_and(|mut files| files.next().is_some())) {
            let problem = format!("{} holds data, which the backend {backend:?} does not read", dir.display());
            return Err(Refusal::new(problem).with_hint(format!(
                "start with `--backend {}` to use the data, or choose another directory",
                offline::backend_for(&dir)
            )));
        }
        if !told.backup_interval.is_zero() {
            let problem = format!("backup_interval: the backend {backend:?} keeps nothing on disk");
            return Err(Refusal::new(problem).with_hint("choose `backend = file`, or leave `backup_interval` out"));
        }
        // Its files do not last, and are beside those that do.
        let scratch = told.cluster.dir.as_ref().filter(|_| backend == SCRATCH_BACKEND).map(|dir| dir.join("scratch"));
        return match fsync {
            None => Ok(scratch.map(|dir| DataConfig { dir, fsync: Fsync::Never, backups: None })),
            Some(_) => Err(Refusal::new(format!("fsync: the backend {backend:?} keeps nothing on disk"))
                .with_hint("choose `backend = file`, or leave `fsync` out")),
        };
    }
    let (every, kept) = (told.backup_interval, told.backups_kept);
    if !every.is_zero() && kept == 0 {
        let refusal = Refusal::new("backups_kept: 0 would remove each backup at once");
        return Err(refusal.with_hint("keep at least one, or leave `backup_interval` out"));
    }
    let backups = (!every.is_zero()).then_some(BackupSchedule { every, kept });
    Ok(dir.map(|dir| DataConfig { dir, fsync: fsync.unwrap_or_default(), backups }))
}

/// A password and a password file set the same thing: the higher layer wins, and one layer may have only one of them.
fn one_password(given: &mut Vec<Given>, [of_word, of_file]: [&str; 2]) -> Result<(), Refusal> {
    let source = |name: &str| given.iter().find(|given| given.setting.name == name).map(|given| given.source);
    let (Some(word), Some(file)) = (source(of_word), source(of_file)) else { return Ok(()) };
    if word == file {
        return Err(Refusal::new(format!("{of_word} and {of_file} are both given")).with_hint("leave one of them out"));
    }
    let loser = if word > file { of_file } else { of_word };
    given.retain(|given| given.setting.name != loser);
    Ok(())
}

/// Prints the settings as a file, with the source of each value.
fn print(told: &ProcessConfig, source: impl Fn(&str) -> String) -> String {
    let line = |setting: &Setting| match setting.show(told) {
        Some(text) => format!("{} = {}", setting.name, toml_value(setting, text)),
        None if setting.name == "requirepass" && told.node.requirepass.is_some() => {
            "# requirepass = \"***\"".to_owned()
        }
        None if setting.name == "sentinel_password" && told.node.sentinel_password.is_some() => {
            "# sentinel_password = \"***\"".to_owned()
        }
        None => format!("# {} is not set", setting.name),
    };
    let lines: Vec<_> = SETTINGS.iter().map(|setting| (line(setting), source(setting.name))).collect();
    let width = lines.iter().map(|(line, _)| line.len()).max().unwrap_or(0);
    lines.iter().map(|(line, source)| format!("{line:width$}  # {source}\n")).collect()
}

/// A text as a value in the file: in quotes, unless it is a whole number.
fn toml_value(setting: &Setting, text: String) -> Value {
    match text.parse::<i64>() {
        Ok(number) if number.to_string() == text && !setting.is_octal() => Value::Integer(number),
        _ => Value::String(text),
    }
}

/// The host name in an address; empty if it has an IP address.
fn host_in(address: &str) -> &str {
    let address = gridkv_net::text::bare(address);
    let named = address.rsplit_once(':').filter(|_| address.parse::<std::net::SocketAddr>().is_err());
    named.map_or("", |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use gridkv::config::{Fsync, RequestLimits};

    use super::*;
    use crate::settings_file::tests::parsed;

    /// The result for these flags and variables.
    fn order(flags: &[&str], variables: &[(&str, &str)]) -> Result<Order, Refusal> {
        let matches = command().try_get_matches_from([&["gridkv-node"], flags].concat()).expect("a good command line");
        let environment = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).into())).collect();
        from(&matches, &environment, SystemMemory::default())
    }

    fn settings(flags: &[&str], variables: &[(&str, &str)]) -> Settings {
        match order(flags, variables) {
            Ok(Order::Run(settings)) => *settings,
            other => panic!("{other:?}"),
        }
    }

    fn printed(flags: &[&str], variables: &[(&str, &str)]) -> String {
        match order(&[flags, &["--print-config"]].concat(), variables) {
            Ok(Order::Print(text)) => text,
            other => panic!("{other:?}"),
        }
    }

    /// A file that is removed at the end of the test.
    struct File(std::path::PathBuf);

    impl File {
        fn new(name: &str, text: &str) -> File {
            let path = std::env::temp_dir().join(format!("gridkv-settings-{}-{name}", std::process::id()));
            fs::write(&path, text).expect("a file in the temporary folder");
            let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
            fs::set_permissions(&path, private).expect("its mode");
            File(path)
        }

        fn path(&self) -> &str {
            self.0.to_str().expect("a plain path")
        }
    }

    impl Drop for File {
        fn drop(&mut self) {
            let _ = fs::remove_file(&self.0);
        }
    }

    #[test]
    fn the_command_line_is_well_formed() {
        command().debug_assert();
        for setting in SETTINGS {
            assert!(setting.help.len() <= 100, "one line: {}", setting.help);
        }
    }

    #[test]
    fn a_flag_beats_the_environment_beats_the_file() {
        let file = File::new("layers", "max_args = 100\nmax_pending = 100\nmulti_queue = 100\n");
        let variables = [("GRIDKV_CONFIG", file.path()), ("GRIDKV_MAX_ARGS", "200"), ("GRIDKV_MAX_PENDING", "200")];
        let limits = settings(&["--max-args", "300"], &variables).config.limits;
        assert_eq!((limits.max_args, limits.max_pending, limits.multi_queue), (300, 200, 100));
        assert_eq!(limits.max_connections, RequestLimits::default().max_connections);
        let text = printed(&["--max-args", "300"], &variables);
        for (key, source) in [
            ("max_args", "# flag: --max-args"),
            ("max_pending", "# environment: GRIDKV_MAX_PENDING"),
            ("multi_queue", "# file"),
            ("max_connections", "# default"),
        ] {
            let line = text.lines().find(|line| line.starts_with(key)).unwrap();
            assert!(line.ends_with(source), "{line}");
        }
    }

    #[test]
    fn quorums_are_majorities_unless_they_are_given() {
        for (flags, expected) in [
            (&["--replicas", "1"][..], (1, 1)),
            (&[], (2, 2)),
            (&["--replicas", "5"], (3, 3)),
            (&["--replicas", "5", "--read-quorum", "1"], (3, 1)),
        ] {
            let cluster = settings(flags, &[]).config.cluster.expect("it listens for peers");
            assert_eq!((cluster.write_quorum, cluster.read_quorum), expected, "{flags:?}");
        }
    }

    /// Gives the settings values that are not their defaults; the printed file must mean the same. Passwords are
    /// never printed. Data on disk has a test of its own, because it does not work with a cluster.
    #[test]
    fn what_is_printed_can_be_read_again() {
        let password = File::new("password", "open sesame\n");
        let flags: &[(&str, &str)] = &[
            ("listen", "[::1]:1"),
            ("core_ports", "7400"),
            ("http", "none"),
            ("cores", "0-3,6"),
            ("io", "poll"),
            ("unixsocket", "/run/gridkv.sock"),
            ("unixsocketperm", "770"),
            ("shards", "512"),
            ("together", "db:2 app:*: loose"),
            ("backend", "memory"),
            ("maxmemory", "4gb"),
            ("hash_seed", "18446744073709551615"),
            ("peer_listen", "[::1]:3"),
            ("insecure", "yes"),
            ("seed", "one.example:7380,[::1]:4"),
            ("advertise", "192.0.2.1:5"),
            ("advertise_client", "192.0.2.1:6"),
            ("dir", "/var/lib/grid kv"),
            ("zone", "rack 7"),
            ("weight", "250"),
            ("replicas", "5"),
            ("write_quorum", "3"),
            ("read_quorum", "4"),
            ("replication", "log"),
            ("sequence", "off"),
            ("cluster_timeout", "2s"),
            ("replace_after", "90s"),
            ("slow_after", "200ms"),
            ("shutdown_timeout", "10m"),
            ("requirepass_file", password.path()),
            ("max_connections", "17"),
            ("max_key", "1kb"),
            ("max_value", "1mb"),
            ("max_args", "1000"),
            ("query_buffer", "1500000"),
            ("output_high_water", "64kb"),
            ("client_output_buffer_limit", "2mb"),
            ("maxmemory_clients", "3mb"),
            ("max_pending", "5"),
            ("multi_queue", "6"),
            ("spin", "0"),
            ("slowlog_threshold", "off"),
            ("slowlog_len", "9"),
            ("log_level", "warn,gridkv=debug"),
            ("log_format", "json"),
        ];
        let words: Vec<String> =
            flags.iter().map(|(key, value)| format!("--{}={value}", key.replace('_', "-"))).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let first = printed(&words, &[]);
        assert_eq!(first.matches("# default").count(), SETTINGS.len() - flags.len(), "{first}");
        let file = File::new("printed", &first);
        let again = printed(&["--config", file.path()], &[]);
        assert_eq!(without_source(&first), without_source(&again));
        let config = settings(&["--config", file.path()], &[]).config;
        assert_eq!(config.requirepass, Some(Secret::new("open sesame")));
        assert_eq!(config.seed, Some(u64::MAX));
    }

    /// The printed settings without their sources.
    fn without_source(text: &str) -> Vec<String> {
        text.lines().map(|line| line.rsplit_once("  # ").unwrap().0.trim_end().to_owned()).collect()
    }

    #[test]
    fn data_on_disk_is_told_to_a_node_that_stands_alone() {
        let alone = ["--backend", "file", "--dir", "/var/lib/grid kv", "--peer-listen", "none"];
        for (text, fsync) in [
            ("always", Fsync::Always),
            ("never", Fsync::Never),
            ("250ms", Fsync::Every(Duration::from_millis(250))),
            ("1s", Fsync::Every(Duration::from_secs(1))),
        ] {
            let first = printed(&[&alone[..], &["--fsync", text]].concat(), &[]);
            assert!(first.contains(&format!("fsync = \"{text}\"")), "{first}");
            let file = File::new("on-disk", &first);
            let again = printed(&["--config", file.path()], &[]);
            assert_eq!(without_source(&first), without_source(&again));
            let config = settings(&["--config", file.path()], &[]).config;
            assert_eq!(config.data, Some(DataConfig { dir: "/var/lib/grid kv/data".into(), fsync, backups: None }));
        }
        // No interval was set, but the effective one is printed.
        assert_eq!(settings(&alone, &[]).config.data.unwrap().fsync, Fsync::Always);
        assert!(printed(&alone, &[]).contains("fsync = \"always\""), "{}", printed(&alone, &[]));
        // With data in memory, the directory only stores the cluster's state, no data.
        assert_eq!(settings(&["--dir", "/var/lib/gridkv", "--backend", "memory"], &[]).config.data, None);
    }

    #[test]
    fn data_on_disk_that_cannot_be_is_refused() {
        for (flags, said, hint) in [
            (
                &["--fsync", "always", "--dir", ""][..],
                "fsync: the backend \"memory-sharded\" keeps nothing",
                "`backend = file`",
            ),
            (&["--backend", "memory", "--fsync", "5s", "--dir", "d"], "fsync: the backend \"memory\"", "leave `fsync`"),
            (
                &["--backend", "file", "--dir", "", "--peer-listen", "none"],
                "dir: the backend `file` needs",
                "set `dir`",
            ),
            (
                &["--backend", "file", "--dir", "d", "--replication", "leaderless"],
                "backend: `file` does not work with several leaderless copies",
                "`none`",
            ),
            (&["--backend", "file", "--dir", "d", "--peer-listen", "none", "--fsync", "1ms"], "fsync: 1ms", "`always`"),
            (&["--backend", "file", "--dir", "d", "--peer-listen", "none", "--fsync", "2h"], "fsync: 7200s", "`never`"),
            (&["--backend", "file", "--dir", "d", "--peer-listen", "none", "--fsync", "4000s"], "fsync: 4000s", "`1s`"),
            (&["--fsync", "sometimes"], "fsync: \"sometimes\"", "`always`"),
        ] {
            let error = order(flags, &[]).expect_err(said);
            assert!(error.to_string().contains(said) && !error.to_string().contains('\n'), "{error}");
            assert!(error.hint.as_ref().is_some_and(|text| text.contains(hint)), "{error:?}");
        }
    }

    #[test]
    fn seeds_are_named_one_by_one_or_as_a_list() {
        let seeds =
            |flags: &[&str], variables: &[(&str, &str)]| settings(flags, variables).config.cluster.unwrap().seeds;
        assert_eq!(seeds(&["--seed", "a:1", "--seed", "b:2, c:3"], &[]), ["a:1", "b:2", "c:3"]);
        assert_eq!(seeds(&[], &[("GRIDKV_SEED", "a:1,b:2,")]), ["a:1", "b:2"]);
        let file = File::new("seeds", "seed = ['a:1', 'b:2']\n");
        assert_eq!(seeds(&["--config", file.path()], &[]), ["a:1", "b:2"]);
        assert_eq!(seeds(&["--config", file.path(), "--seed", "c:3"], &[]), ["c:3"]);
        assert!(parsed("seed = [7380]").unwrap_err().to_string().contains("array"));
    }

    #[test]
    fn a_node_stands_alone_when_it_is_told_so() {
        let has_port = |flags: &[&str]| settings(flags, &[]).config.cluster.unwrap().has_peer_port;
        assert!(!has_port(&[]) && !has_port(&["--replicas", "5"]));
        assert!(has_port(&["--seed", "a:1"]) && has_port(&["--peer-listen", "127.0.0.1:7380"]));
        assert_eq!(settings(&["--peer-listen", "none", "--zone", "z"], &[]).config.cluster, None);
        assert!(printed(&["--peer-listen", "none"], &[]).contains("peer_listen = \"none\""));
        let error = order(&["--peer-listen", "none", "--seed", "a:1"], &[]).unwrap_err();
        assert!(error.to_string().contains("seed") && error.hint.is_some(), "{error:?}");
    }

    #[test]
    fn a_password_is_never_printed_and_one_layer_gives_one() {
        let text = printed(&["--requirepass", "-sesame"], &[]);
        assert!(text.contains("# requirepass = \"***\"") && !text.contains("sesame"), "{text}");
        let file = File::new("one", "from file");
        let both = ["--requirepass", "x", "--requirepass-file", file.path()];
        assert!(order(&both, &[]).unwrap_err().to_string().contains("both"));
        let config = settings(&["--requirepass-file", file.path()], &[("GRIDKV_REQUIREPASS", "variable")]).config;
        assert_eq!(config.requirepass, Some(Secret::new("from file")));
        let config = settings(&["--requirepass", "flag"], &[("GRIDKV_REQUIREPASS_FILE", "/nowhere")]).config;
        assert_eq!(config.requirepass, Some(Secret::new("flag")));
    }

    #[test]
    fn a_value_that_makes_no_sense_is_named_with_its_source() {
        for (key, value) in [
            ("listen", "not an address"),
            ("listen", "7379"),
            ("http", "127.0.0.1"),
            ("core_ports", "70000"),
            ("cores", "some"),
            ("shards", "100"),
            ("shards", "-1"),
            ("together", "bull"),
            ("backend", "abacus"),
            ("maxmemory", "lots"),
            ("hash_seed", "dice"),
            ("peer_listen", "7380"),
            ("peer_listen", "127.0.0.1:7379"),
            ("seed", "one.example"),
            ("seed", "one.example:0"),
            ("advertise", "0.0.0.0:7380"),
            ("advertise_client", "[::]:7379"),
            ("weight", "0"),
            ("replicas", "8"),
            ("write_quorum", "4"),
            ("read_quorum", "0"),
            ("replication", "raft"),
            ("cluster_timeout", "0"),
            ("replace_after", "10ms"),
            ("requirepass_file", "/nonexistent/password"),
            ("max_connections", "99999999999"),
            ("spin", "50"),
            ("slowlog_threshold", "fast"),
            ("log_level", "loud"),
            ("log_format", "xml"),
        ] {
            let error = order(&[&format!("--{}={value}", key.replace('_', "-"))], &[]).expect_err(value);
            let text = error.to_string();
            assert!(text.contains(key) && text.contains(value) && !text.contains('\n'), "{text}");
            assert!(error.hint.is_some(), "no hint: {text}");
        }
        let error = order(&[], &[("GRIDKV_MAXMEMORY", "lots")]).unwrap_err();
        assert!(error.to_string().ends_with("(environment: GRIDKV_MAXMEMORY)"), "{error}");
    }

    #[test]
    fn a_retired_setting_is_an_error_that_names_its_upgrade_step() {
        for name in ["change_log_entries", "ordered_pipelines", "split_commands"] {
            // `--print-config` of the last release writes such a line.
            let file = File::new("retired", &format!("{name} = \"no\"  # default\n"));
            let variable = format!("GRIDKV_{}", name.to_ascii_uppercase());
            for (refused, named) in
                [(order(&["--config", file.path()], &[]), name), (order(&[], &[(&variable, "no")]), &variable)]
            {
                let refusal = refused.unwrap_err();
                assert!(refusal.message.contains(named), "{refusal}");
                assert!(refusal.hint.is_some_and(|hint| hint.contains("\"Removed names\" in CHANGELOG.md")), "{named}");
            }
        }
    }

    #[test]
    fn words_of_the_program_may_be_in_any_letter_case() {
        let typed = printed(&["--backend=Memory_Sharded", "--log-level=NOTICE", "--log-format=Text"], &[]);
        assert_eq!(without_source(&typed), without_source(&printed(&["--backend=memory-sharded"], &[])));
    }

    /// Rewrites a document if its content is outdated.
    fn follow(name: &str, expected: impl Fn(&str) -> String) {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/").to_owned() + name;
        let written = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
        let expected = expected(&written);
        if written != expected {
            fs::write(&path, expected).unwrap_or_else(|error| panic!("{path}: {error}"));
            panic!("docs/{name} did not follow from the table of settings. It is written anew: commit it");
        }
    }

    /// The reference page with another text below one of its headings.
    fn with_section(page: &str, heading: &str, text: &str) -> String {
        let heading = format!("\n## {heading}\n");
        let (before, rest) = page.split_once(&heading).expect("the page has this heading");
        [before, &heading, text, &rest[rest.find("\n## ").expect("another section follows")..]].concat()
    }

    #[test]
    fn the_reference_page_follows_from_the_table() {
        let defaults = defaults();
        let row = |setting: &Setting| {
            let default = setting.show(&defaults).map_or(String::new(), |value| format!("`{value}` "));
            let redis = setting.redis_name().map(|name| format!("`CONFIG SET {name}`."));
            let text = [&format!("{}.", setting.help), setting.more, &redis.unwrap_or_default()].join(" ");
            format!("| `{}` | {default}| {} |\n", setting.name, text.trim_end().replace("  ", " "))
        };
        let table = |group: &[Setting]| {
            let rows: String = group.iter().map(row).collect();
            format!("\n### {}\n\n| setting | default | meaning |\n|---|---|---|\n{rows}", group[0].group)
        };
        let tables: String = SETTINGS.chunk_by(|one, next| one.group == next.group).map(table).collect();
        let order = |order: &Command| {
            let word = |arg: &Arg| {
                let value: String =
                    arg.get_value_names().iter().copied().flatten().map(|it| format!(" {it}")).collect();
                arg.get_long().map_or(value.clone(), |flag| format!(" [--{flag}{value}]"))
            };
            let (flags, values): (Vec<_>, Vec<_>) = order.get_arguments().partition(|arg| arg.get_long().is_some());
            let words: String = values.into_iter().chain(flags).map(word).collect();
            format!("| `{}{words}` | {} |\n", order.get_name(), order.get_about().expect("each has a help"))
        };
        let orders: String = admin::command().get_subcommands().map(order).collect();
        let orders = format!("\n| `gridkv-node admin` | what it does |\n|---|---|\n{orders}");
        follow("CONFIGURATION.md", |page| {
            with_section(&with_section(page, "All settings", &tables), "Admin commands", &orders)
        });
    }

    #[test]
    fn the_defaults_that_are_shown_are_those_of_a_node_without_settings() {
        let (shown, printed) = (print(&defaults(), |_| String::new()), printed(&[], &[]));
        assert_eq!(without_source(&shown), without_source(&printed));
    }

    #[test]
    fn the_example_file_follows_from_the_table() {
        let defaults = defaults();
        let mut text = "# A configuration of gridkv-node: gridkv-node --config gridkv.example.toml\n#\n\
                        # Every setting is here, with its default; a word in capitals stands for a value where there \
                        is none.\n\
                        # More about each: CONFIGURATION.md. Flags and GRIDKV_* variables beat this file.\n"
            .to_owned();
        let mut group = "";
        for setting in SETTINGS {
            if setting.group != group {
                group = setting.group;
                text += &format!("\n\n# --- {group} ---\n");
            }
            let value = setting.show(&defaults).unwrap_or_else(|| setting.placeholder().to_owned());
            text += &format!("\n# {}\n#{} = {}\n", setting.help, setting.name, toml_value(setting, value));
        }
        follow("gridkv.example.toml", |_| text.clone());
        let open: String =
            text.lines().filter(|line| !line.starts_with("# ")).map(|line| line.replacen('#', "", 1) + "\n").collect();
        assert_eq!(parsed(&open).unwrap().len(), SETTINGS.len());
    }

    #[test]
    fn the_list_of_the_chart_follows_from_the_table() {
        let flags = SETTINGS.iter().map(Setting::flag).chain(["maxclients", "config"].map(String::from));
        follow("../deploy/chart/settings.txt", |_| flags.clone().map(|flag| flag + "\n").collect());
    }

    /// A misspelled variable was once ignored without any warning.
    #[test]
    fn a_variable_that_is_no_setting_is_named_with_the_one_that_was_meant() {
        let warnings = |name: &str, value: &str| match order(&[], &[(name, value)]) {
            Ok(Order::Run(settings)) => settings.warnings.join("\n"),
            other => panic!("{other:?}"),
        };
        for (name, value, meant) in [
            ("GRIDKV_MAXMEMROY", "4gb", "GRIDKV_MAXMEMORY"),
            ("GRIDKV_REQUIREPAS", "sesame", "GRIDKV_REQUIREPASS"),
            ("GRIDKV_PORT", "7379", "GRIDKV_LISTEN"),
            ("gridkv_maxmemory", "4gb", "GRIDKV_MAXMEMORY"),
            ("GRIDKV_RACK", "7", "--help"),
        ] {
            let text = warnings(name, value);
            assert!(text.contains(name) && text.contains(meant) && !text.contains("sesame"), "{text}");
            let printed = printed(&[], &[(name, value)]);
            assert!(printed.ends_with(&format!("# {text}\n")), "{printed}");
        }
        assert_eq!(warnings("GRIDKV_NODE", "target/debug/gridkv-node"), "");
    }

    /// Kubernetes and Docker describe a Service called `gridkv` in variables with our prefix.
    #[test]
    fn variables_about_a_service_are_no_settings() {
        let variables = [
            ("GRIDKV_SERVICE_HOST", "10.0.0.1"),
            ("GRIDKV_SERVICE_PORT", "7379"),
            ("GRIDKV_SERVICE_PORT_RESP", "7379"),
            ("GRIDKV_PORT", "tcp://10.0.0.1:7379"),
            ("GRIDKV_PORT_7379_TCP", "tcp://10.0.0.1:7379"),
            ("GRIDKV_PORT_7379_TCP_PROTO", "tcp"),
            ("GRIDKV_PORT_7379_TCP_PORT", "7379"),
            ("GRIDKV_PORT_7379_TCP_ADDR", "10.0.0.1"),
            ("GRIDKV_HTTP_SERVICE_HOST", "10.0.0.2"),
            ("GRIDKV_HTTP_PORT", "tcp://10.0.0.2:9379"),
        ];
        assert_eq!(settings(&[], &variables).warnings, [""; 0]);
        assert_eq!(printed(&[], &variables), printed(&[], &[]));
        let taken =
            SETTINGS.iter().map(Setting::variable).find(|name| name.ends_with("_PORT") || is_service(name, &"".into()));
        assert_eq!(taken, None, "Kubernetes would set it for a Service");
    }

    /// A default node once printed 512mb, but accepted only 64.
    #[test]
    fn the_longest_value_that_is_printed_is_the_one_that_holds() {
        assert!(printed(&[], &[]).contains("max_value = \"64mb\""));
        let lowered = printed(&["--max-value", "100mb"], &[]);
        assert!(
            lowered.contains("max_value = \"64mb\"") && lowered.contains("# max_value is lowered to 64mb"),
            "{lowered}"
        );
        assert!(printed(&["--peer-listen", "none"], &[]).contains("max_value = \"512mb\""));
    }
}
