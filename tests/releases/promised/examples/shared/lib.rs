//! What the examples measure with: further instances of an example, a redis-server as the reference, and figures that
//! can be compared.

#![forbid(unsafe_code)]

use std::io::{self, BufRead, BufReader, Read};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Lets this process open as many files as it may: a client takes two, its own and that of its server, and many shells
/// allow 1024.
pub fn allow_many_files() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        println!(
            "the limit on open files stays as it is ({error}); with `ulimit -n 4096` there is room for all clients"
        );
    }
}

/// The example that runs, started once more as a process of its own. Dropping it kills that process with SIGKILL, as a
/// crash would: it says goodbye to nobody.
///
/// ```text
///   this process                         the other one
///   Instance::start(["a seed"]) ───────▶ main finds an argument, and starts its node
///   … waits …                            Instance::run: one line says that it is ready
///   returns ◀─────────────────────────── … runs until it is killed, or this process is gone …
/// ```
#[derive(Debug)]
pub struct Instance(Child);

impl Instance {
    /// Starts one with these arguments, and returns when it is ready.
    ///
    /// # Errors
    /// It ended before that; it has printed why.
    pub fn start<const N: usize>(arguments: [&str; N]) -> io::Result<Instance> {
        let mut command = Command::new(std::env::current_exe()?);
        // Its input ends with this process, however that ends.
        let mut instance = Instance(command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let mut line = String::new();
        BufReader::new(instance.0.stdout.take().expect("it is piped")).read_line(&mut line)?;
        if line.is_empty() {
            return Err(io::Error::other("another instance could not start"));
        }
        Ok(instance)
    }

    /// In the other process: says that it is ready, and returns when nobody needs it any more.
    ///
    /// # Errors
    /// Its output or input is broken.
    pub fn run() -> io::Result<()> {
        println!("ready");
        io::stdin().read_to_end(&mut Vec::new()).map(drop)
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A directory that is removed when this is dropped.
#[derive(Debug)]
pub struct ScratchDir(PathBuf);

impl ScratchDir {
    /// Makes one that belongs to this process.
    ///
    /// # Errors
    /// It cannot be made.
    pub fn new() -> io::Result<ScratchDir> {
        let path = std::env::temp_dir().join(format!("gridkv-example-{}", std::process::id()));
        std::fs::create_dir(&path).map(|()| ScratchDir(path))
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A redis-server of this machine, on a port of its own and without files. It ends when this is dropped.
#[derive(Debug)]
pub struct RedisServer {
    process: Child,
    port: u16,
}

impl RedisServer {
    /// Starts one. `None`, and a line that says so, when there is none to start.
    pub fn start() -> Option<RedisServer> {
        let free = TcpListener::bind("127.0.0.1:0").ok()?;
        let port = free.local_addr().ok()?.port();
        drop(free);
        let number = port.to_string();
        let mut command = Command::new("redis-server");
        command.args(["--port", &number, "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"]);
        // A replica comes to have the data at once.
        command.args(["--repl-diskless-sync-delay", "0"]);
        let process = match command.stdout(Stdio::null()).spawn() {
            Ok(process) => process,
            Err(error) => {
                println!("redis-server cannot be started ({error}); install it to compare with it");
                return None;
            }
        };
        let server = RedisServer { process, port };
        let deadline = Instant::now() + Duration::from_secs(10);
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            if Instant::now() > deadline {
                println!("redis-server does not listen on port {port} after 10 s");
                return None;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Some(server)
    }

    /// The port it listens on.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Where clients connect.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// How long requests took.
#[derive(Clone, Debug, Default)]
pub struct Latencies(Vec<Duration>);

impl Latencies {
    /// One more request.
    pub fn record(&mut self, took: Duration) {
        self.0.push(took);
    }

    /// Adds those of another task or round.
    pub fn add(&mut self, other: Latencies) {
        self.0.extend(other.0);
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Times that such shares of the requests (0.5 is the median) did not exceed; zero when there was none.
    pub fn quantiles<const N: usize>(&mut self, shares: [f64; N]) -> [Duration; N] {
        self.0.sort_unstable();
        let last = self.0.len().saturating_sub(1) as f64;
        shares.map(|share| self.0.get((last * share).round() as usize).copied().unwrap_or_default())
    }
}

/// The middle one, so that a disturbed round does not count; of an even number the higher one.
///
/// # Panics
/// When there is none.
pub fn median(mut rounds: Vec<f64>) -> f64 {
    rounds.sort_unstable_by(f64::total_cmp);
    rounds[rounds.len() / 2]
}
