//! Servers that are started for a measurement: found, given ports and cores, waited for, and always ended.
//!
//! - A server and its threads inherit the cores of the thread that starts it.
//! - It is ready when it answers a first command, not when it accepts a connection.
//! - It ends when its [`ChildServer`] is dropped. If this process is killed, the kernel ends it (`setpriv
//!   --pdeathsig`, if that tool is installed).
//! - Its output goes to an unnamed file. The last lines are shown if it fails.

use std::env;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::time::ClockId;
use nix::unistd::Pid;

use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::servers::pin;
use crate::servers::procfs;
use crate::servers::replies::ServerProtocol;

/// Time limits for a server to start, and for one question; and the interval between questions.
const START_PATIENCE: Duration = Duration::from_secs(15);
const ASK_PATIENCE: Duration = Duration::from_millis(500);
const ASK_EVERY: Duration = Duration::from_millis(20);
/// Most bytes of a failed server's output that are shown.
const TAIL: u64 = 2000;

/// How to start a server. `{port}`, `{port2}` and `{cores}` in the arguments are replaced.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ServerRecipe {
    /// The name in tables.
    pub(crate) name: String,
    pub(crate) protocol: ServerProtocol,
    program: PathBuf,
    pub(crate) args: Vec<String>,
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

impl ServerRecipe {
    /// The GridKV node: the given program, or the one next to this program.
    pub(crate) fn ours(node: Option<&Path>) -> Result<ServerRecipe, RunFailure> {
        let program = ours(node)?;
        let args =
            "--listen 127.0.0.1:{port} --http 127.0.0.1:{port2} --peer-listen none --cores @{cores} --log-level warn";
        Ok(ServerRecipe { name: "gridkv".into(), protocol: ServerProtocol::Resp, program, args: words(args) })
    }

    /// The servers of a list such as `--against` takes. `gridkv` in it is the program `node`, unless it names another.
    pub(crate) fn list(list: &str, node: Option<&Path>, threads: usize) -> Result<Vec<ServerRecipe>, RunFailure> {
        let unquoted = |word: String| match word.as_bytes() {
            [b'\'', .., b'\''] | [b'"', .., b'"'] => word[1..word.len() - 1].to_owned(),
            _ => word,
        };
        let recipe = |word: String| match ServerRecipe::known(&word, node)? {
            Some(recipe) => Ok(recipe),
            None => ServerRecipe::other(&word, threads),
        };
        split_list(list).into_iter().map(unquoted).map(recipe).collect()
    }

    /// A server written as `NAME[=PROGRAM] [FLAGS]`, if that name is `gridkv`, `redis` or `valkey`.
    fn known(text: &str, node: Option<&Path>) -> Result<Option<ServerRecipe>, RunFailure> {
        if text.contains("{port}") {
            return Ok(None);
        }
        let mut flags = shell_words(text).map_err(RunFailure::Usage)?;
        let first = flags.remove(0);
        let (name, program) = first.split_once('=').map_or((&*first, None), |(name, program)| (name, Some(program)));
        let recipe = match name {
            "gridkv" => ServerRecipe::ours(program.map(Path::new).or(node))?,
            "redis" | "valkey" => {
                let mut args = words("--port {port} --bind 127.0.0.1 --appendonly no --protected-mode no --save");
                args.push(String::new());
                let program = find(program.unwrap_or(&format!("{name}-server")))?;
                ServerRecipe { name: name.into(), protocol: ServerProtocol::Resp, program, args }
            }
            _ => return Ok(None),
        };
        Ok(Some(recipe.with_flags(flags)))
    }

    /// The same server with more flags, which its name shows.
    pub(crate) fn with_flags(mut self, flags: Vec<String>) -> ServerRecipe {
        flags.iter().for_each(|flag| self.name.extend([" ", flag]));
        self.args.extend(flags);
        self
    }

    /// Whether it is GridKV, Redis or Valkey, which share the flags for a memory limit.
    pub(crate) fn has_redis_flags(&self) -> bool {
        matches!(self.name.split(' ').next(), Some("gridkv" | "redis" | "valkey"))
    }

    /// Another server, by its name or its command line, which must contain `{port}`.
    pub(crate) fn other(word: &str, threads: usize) -> Result<ServerRecipe, RunFailure> {
        if let Some(recipe) = ServerRecipe::known(word, None)? {
            return Ok(recipe);
        }
        match word {
            "memcached" => {
                let mut args = words("-l 127.0.0.1 -p {port} -U 0 -m 8192 -c 4096 -t");
                args.push(threads.to_string());
                if rustix::process::getuid().is_root() {
                    // It refuses to run as root without this.
                    args.extend(words("-u root"));
                }
                Ok(ServerRecipe {
                    name: word.into(),
                    protocol: ServerProtocol::Memcached,
                    program: find("memcached")?,
                    args,
                })
            }
            "echo" => ServerRecipe::echo(word, "echo --listen 127.0.0.1:{port}"),
            command => {
                let mut args = shell_words(command).map_err(RunFailure::Usage)?;
                if !command.contains("{port}") {
                    return Err(RunFailure::Usage(format!(
                        "'{command}' is not redis, valkey, gridkv, memcached or echo; a command line of your own must contain {{port}}"
                    )));
                }
                let program = find(&args.remove(0))?;
                let name = program.file_stem().unwrap_or_default().to_string_lossy().into_owned();
                Ok(ServerRecipe { name, protocol: ServerProtocol::Resp, program, args })
            }
        }
    }

    /// A member of an etcd cluster. It does not speak RESP: start it with [`ChildServer::spawn`].
    pub(crate) fn etcd(args: Vec<String>) -> Result<ServerRecipe, RunFailure> {
        Ok(ServerRecipe { name: "etcd".into(), protocol: ServerProtocol::Resp, program: find("etcd")?, args })
    }

    /// A server that returns all bytes through plain blocking sockets.
    pub(crate) fn blocking_echo() -> Result<ServerRecipe, RunFailure> {
        ServerRecipe::echo("blocking echo", "echo --blocking --listen 127.0.0.1:{port}")
    }

    /// This program as a server.
    fn echo(name: &str, args: &str) -> Result<ServerRecipe, RunFailure> {
        let program = env::current_exe().map_err(RunFailure::io("finding this program"))?;
        Ok(ServerRecipe { name: name.into(), protocol: ServerProtocol::Resp, program, args: words(args) })
    }

    fn filled(&self, port: u16, port2: u16, cores: &[usize]) -> Vec<String> {
        let cores = cores.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
        let fill = |arg: &String| {
            arg.replace("{port}", &port.to_string()).replace("{port2}", &port2.to_string()).replace("{cores}", &cores)
        };
        self.args.iter().map(fill).collect()
    }
}

/// Distinct names for the servers.
pub(crate) fn names(recipes: &[ServerRecipe]) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for recipe in recipes {
        let same = names.iter().filter(|name| name.split('#').next() == Some(&recipe.name)).count();
        names.push(if same == 0 { recipe.name.clone() } else { format!("{}#{}", recipe.name, same + 1) });
    }
    names
}

/// Splits a list at commas outside of quotes.
fn split_list(text: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut quote = None;
    for c in text.chars() {
        match (c, quote) {
            (',', None) => parts.push(String::new()),
            (c, _) => {
                match quote {
                    Some(open) if open == c => quote = None,
                    None if c == '\'' || c == '"' => quote = Some(c),
                    _ => {}
                }
                parts.last_mut().expect("never empty").push(c);
            }
        }
    }
    parts.into_iter().map(|part| part.trim().to_owned()).filter(|part| !part.is_empty()).collect()
}

/// Splits a command line at spaces outside of quotes, and removes the quotes. An empty word can be written as
/// `''`.
fn shell_words(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for c in text.chars() {
        match (c, quote) {
            (c, Some(open)) if c == open => quote = None,
            ('\'' | '"', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (c, None) if c.is_whitespace() => words.extend(word.take()),
            (c, _) => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return Err(format!("a quote in '{text}' is not closed"));
    }
    words.extend(word);
    if words.is_empty() { Err("the command line has no command".into()) } else { Ok(words) }
}

fn is_program(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    fs::metadata(path).is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
}

/// The program of the GridKV node: the given one, or the one next to this program.
pub(crate) fn ours(node: Option<&Path>) -> Result<PathBuf, RunFailure> {
    let beside = || Some(env::current_exe().ok()?.with_file_name("gridkv-node"));
    let program = node.map(Path::to_path_buf).or_else(beside).unwrap_or_default();
    if is_program(&program) {
        // It runs in another directory.
        return std::path::absolute(program).map_err(RunFailure::io("finding gridkv-node"));
    }
    let what =
        "there is no such program; build it with `cargo build --release -p gridkv-node`, or name it with --node PATH";
    Err(RunFailure::Program { program: program.display().to_string(), what: what.into() })
}

/// Finds a program by its path, or by its name in PATH.
pub(crate) fn find(name: &str) -> Result<PathBuf, RunFailure> {
    let candidates: Vec<PathBuf> = match name.contains('/') {
        true => vec![name.into()],
        false => env::split_paths(&env::var_os("PATH").unwrap_or_default()).map(|folder| folder.join(name)).collect(),
    };
    candidates.into_iter().flat_map(std::path::absolute).find(|path| is_program(path)).ok_or_else(|| {
        RunFailure::Program {
            program: name.into(),
            what: "not found in PATH; install it, or leave it out of --against".into(),
        }
    })
}

/// A port that was free a moment ago.
pub(crate) fn free_port() -> Result<u16, RunFailure> {
    let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|listener| listener.local_addr());
    bound.map(|addr| addr.port()).map_err(RunFailure::io("looking for a free port"))
}

/// A server that runs until this is dropped.
#[derive(Debug)]
pub(crate) struct ChildServer {
    pub(crate) addr: SocketAddr,
    child: Child,
    said: File,
    name: String,
}

impl ChildServer {
    /// Starts the server on `cores`. Returns when it answers.
    pub(crate) fn start(recipe: &ServerRecipe, cores: &[usize]) -> Result<ChildServer, RunFailure> {
        ChildServer::start_within(recipe, cores, cores)
    }

    /// The same, but threads that the server does not pin may use all `allowed` CPUs.
    pub(crate) fn start_within(
        recipe: &ServerRecipe,
        cores: &[usize],
        allowed: &[usize],
    ) -> Result<ChildServer, RunFailure> {
        let mut server = ChildServer::spawn(recipe, cores, allowed)?;
        server.wait_until(|addr| answers(addr, recipe.protocol))?;
        Ok(server)
    }

    /// The same without a wait, for a server that is ready only together with others.
    pub(crate) fn spawn(recipe: &ServerRecipe, cores: &[usize], allowed: &[usize]) -> Result<ChildServer, RunFailure> {
        let (port, port2) = (free_port()?, free_port()?);
        let said = unnamed_file().map_err(RunFailure::io("making a file for what a server says"))?;
        let copy = || said.try_clone().map_err(RunFailure::io("sharing a server's file"));
        let mut command = match find("setpriv") {
            Ok(setpriv) => {
                let mut command = Command::new(setpriv);
                command.args(["--pdeathsig", "KILL", "--"]).arg(&recipe.program);
                command
            }
            Err(_) => Command::new(&recipe.program),
        };
        command.args(recipe.filled(port, port2, cores)).current_dir(env::temp_dir());
        // Figures of disk space count no replaced files. As a flag, it would keep older nodes from starting.
        command.env("GRIDKV_KEEP_HISTORY", "0");
        // The other servers keep nothing either. A flag of the recipe beats this.
        command.env("GRIDKV_BACKEND", "memory-sharded");
        // It gets its own process group. So Ctrl-C in the terminal ends only this program, which prints its
        // results and then ends the server.
        command.stdin(Stdio::null()).stdout(copy()?).stderr(copy()?).process_group(0);
        let child = pin::while_on(allowed, || command.spawn())?.map_err(|error| RunFailure::Program {
            program: recipe.program.display().to_string(),
            what: error.to_string(),
        })?;
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Ok(ChildServer { addr, child, said, name: recipe.name.clone() })
    }

    /// Waits until the server at that address `is_ready`.
    pub(crate) fn wait_until(&mut self, is_ready: impl Fn(SocketAddr) -> bool) -> Result<(), RunFailure> {
        let start = Instant::now();
        loop {
            if is_ready(self.addr) {
                return Ok(());
            }
            let failed = |what: String| RunFailure::Program { program: self.name.clone(), what };
            if let Ok(Some(status)) = self.child.try_wait() {
                return Err(failed(format!("ended at once ({status}){}", self.tail())));
            }
            if start.elapsed() > START_PATIENCE {
                let seconds = START_PATIENCE.as_secs();
                return Err(failed(format!("did not answer within {seconds} s{}", self.tail())));
            }
            if interrupt::requested() {
                return Err(failed("interrupted while it started".into()));
            }
            std::thread::sleep(ASK_EVERY);
        }
    }

    /// The CPU time of its process so far; see [`cpu_time`].
    pub(crate) fn cpu_time(&self) -> Result<Duration, RunFailure> {
        cpu_time(&self.child)
    }

    /// The most memory that it has had resident, in bytes.
    pub(crate) fn peak_memory(&self) -> Result<u64, RunFailure> {
        Ok(procfs::figure(&self.child.id().to_string(), "status", "VmHWM:")? * 1024)
    }

    /// Its resident memory now, in bytes.
    #[cfg(feature = "embedded")]
    pub(crate) fn resident_memory(&self) -> Result<u64, RunFailure> {
        Ok(procfs::figure(&self.child.id().to_string(), "smaps_rollup", "Rss:")? * 1024)
    }

    /// Bytes that it has written to disks, or will have when its pages are written.
    pub(crate) fn written(&self) -> Result<u64, RunFailure> {
        procfs::figure(&self.child.id().to_string(), "io", "write_bytes:")
    }

    /// The end of its output.
    fn tail(&self) -> String {
        let mut said = &self.said;
        let read = |said: &mut &File| {
            let len = said.seek(SeekFrom::End(0))?;
            said.seek(SeekFrom::Start(len.saturating_sub(TAIL)))?;
            let mut bytes = Vec::new();
            said.read_to_end(&mut bytes)?;
            io::Result::Ok(bytes)
        };
        match read(&mut said) {
            Ok(bytes) if !bytes.is_empty() => format!(":\n{}", String::from_utf8_lossy(&bytes).trim_end()),
            _ => String::new(),
        }
    }
}

/// The CPU time of a process so far, user and kernel, including threads that have ended.
pub(crate) fn cpu_time(of: &Child) -> Result<Duration, RunFailure> {
    // The clock of the process counts nanoseconds. `/proc/PID/stat` counts ticks of 10 ms, and `/proc/PID/task` only
    // has the running threads.
    let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(of.id().cast_signed()));
    let time = clock.and_then(ClockId::now).map_err(io::Error::from);
    Ok(time.map_err(RunFailure::io(format!("reading the CPU time of process {}", of.id())))?.into())
}

impl Drop for ChildServer {
    fn drop(&mut self) {
        // It may have ended already. There is nobody to report an error to.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A file without a name in any directory.
fn unnamed_file() -> io::Result<File> {
    let mut number = 0;
    loop {
        let path = env::temp_dir().join(format!("gridkv-bench-{}-{number}", std::process::id()));
        match File::options().read(true).write(true).create_new(true).open(&path) {
            Ok(file) => {
                fs::remove_file(path)?;
                return Ok(file);
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && number < 1000 => number += 1,
            Err(error) => return Err(error),
        }
    }
}

/// Whether the server answers a first command, and not with "still loading".
fn answers(addr: SocketAddr, protocol: ServerProtocol) -> bool {
    let question: &[u8] = match protocol {
        ServerProtocol::Resp => b"*1\r\n$4\r\nPING\r\n",
        ServerProtocol::Memcached => b"version\r\n",
    };
    let ask = || {
        let mut stream = TcpStream::connect_timeout(&addr, ASK_PATIENCE)?;
        stream.set_read_timeout(Some(ASK_PATIENCE))?;
        stream.write_all(question)?;
        let mut answer = [0; 64];
        let len = stream.read(&mut answer)?;
        io::Result::Ok(len > 0 && !answer.starts_with(b"-LOADING"))
    };
    ask().unwrap_or(false)
}

/// Runs a program of the system to its end. What it says counts only if it fails.
pub(crate) fn run_quietly(program: &str, args: &[&std::ffi::OsStr]) -> Result<(), RunFailure> {
    let output = Command::new(find(program)?).args(args).output();
    let output = output.map_err(RunFailure::io(format!("running {program}")))?;
    let what = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.status.success() { Ok(()) } else { Err(RunFailure::Program { program: program.into(), what }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_command_lines_are_split() {
        assert_eq!(split_list("redis, echo,'a,b c' ,"), ["redis", "echo", "'a,b c'"]);
        assert_eq!(shell_words(r#"a  'b c' "" d"e f""#).unwrap(), ["a", "b c", "", "de f"]);
        assert!(shell_words("a 'b").is_err() && shell_words("  ").is_err());
    }

    #[test]
    fn a_recipe_gets_its_ports_and_cores() {
        let recipe = ServerRecipe::other("/bin/sh -c 'listen {port} {port2} {cores}' ''", 1).unwrap();
        assert_eq!((recipe.name.as_str(), recipe.protocol), ("sh", ServerProtocol::Resp));
        assert_eq!(recipe.filled(1, 2, &[3, 4]), ["-c", "listen 1 2 3,4", ""]);
    }

    #[test]
    fn a_known_server_may_have_another_program_and_more_flags() {
        let list = "valkey=/bin/sh,'gridkv --io poll',gridkv=/bin/true,'redis=/bin/sh --io-threads 2',echo";
        let recipes = ServerRecipe::list(list, Some(Path::new("/bin/false")), 1).unwrap();
        let seen: Vec<_> = recipes.iter().map(|recipe| (recipe.name.as_str(), recipe.has_redis_flags())).collect();
        let names = ["valkey", "gridkv --io poll", "gridkv", "redis --io-threads 2", "echo"];
        assert_eq!(seen, names.map(|name| (name, name != "echo")));
        let programs: Vec<_> = recipes[..3].iter().map(|recipe| recipe.program.to_str().unwrap()).collect();
        assert_eq!(programs, ["/bin/sh", "/bin/false", "/bin/true"]);
        assert_eq!(recipes[0].filled(7, 8, &[0])[..2], ["--port", "7"]);
        assert!(recipes[1].args.ends_with(&words("--log-level warn --io poll")));
    }

    #[test]
    fn what_is_missing_is_named() {
        let text = |result: Result<ServerRecipe, RunFailure>| result.unwrap_err().to_string();
        assert!(
            text(ServerRecipe::ours(Some(Path::new("/nowhere/node"))))
                .contains("/nowhere/node: there is no such program")
        );
        assert!(text(ServerRecipe::other("no-such-server {port}", 1)).starts_with("no-such-server: not found in PATH"));
        assert!(text(ServerRecipe::other("reids", 1)).contains("not redis, valkey, gridkv"));
    }

    #[test]
    fn a_server_that_ends_at_once_is_quoted() {
        let recipe = ServerRecipe::other("sh -c 'echo no luck with {port} >&2; exit 3'", 1).unwrap();
        let text = pin_free(&recipe).unwrap_err().to_string();
        assert!(text.contains("ended at once (exit status: 3)") && text.contains("no luck with"), "{text}");
    }

    /// Starts the server on any cores that this thread may use.
    fn pin_free(recipe: &ServerRecipe) -> Result<ChildServer, RunFailure> {
        ChildServer::start(recipe, &pin::allowed().unwrap())
    }
}
