//! Reads from 100 tasks, then an axum service under 1000 clients: with GridKV inside, and with redis-server beside it.
//!
//! ```text
//! cargo run --release --example 01_high_concurrency
//! ```
//!
//! First the tasks call the cache directly, and read the profiles of all users again and again.
//!
//! Then each request to the service counts a visit and reads a profile, which the service loads and keeps when it has
//! none: two steps in a cache, as most services take. Clients connect over HTTP, and check every answer. Both services
//! run in turn, several rounds each, on the same CPUs. Without redis-server the reference is a mutex around a
//! `HashMap`.

#[path = "../shared/client.rs"]
mod client;

use std::collections::HashMap;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Path, State};
use axum::routing::get;
use gridkv::GridKv;
use measured::{Latencies, RedisServer, allow_many_files, median};
use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const TASKS: usize = 100;
const CLIENTS: usize = 1000;
const USERS: usize = 2000;
const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_secs(1);

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// What the service keeps its data in.
trait Cache: Clone + Send + Sync + 'static {
    /// One more visit.
    fn count(&self, key: &str) -> impl Future<Output = Outcome<i64>> + Send;
    fn read(&self, key: &str) -> impl Future<Output = Outcome<Option<Vec<u8>>>> + Send;
    fn write(&self, key: &str, value: &str) -> impl Future<Output = Outcome<()>> + Send;
}

impl Cache for GridKv {
    async fn count(&self, key: &str) -> Outcome<i64> {
        Ok(self.incr(key, 1).await?)
    }
    async fn read(&self, key: &str) -> Outcome<Option<Vec<u8>>> {
        Ok(self.get(key).await?.map(Vec::from))
    }
    async fn write(&self, key: &str, value: &str) -> Outcome<()> {
        Ok(self.set(key, value).await?)
    }
}

impl Cache for MultiplexedConnection {
    async fn count(&self, key: &str) -> Outcome<i64> {
        Ok(self.clone().incr(key, 1).await?)
    }
    async fn read(&self, key: &str) -> Outcome<Option<Vec<u8>>> {
        Ok(self.clone().get(key).await?)
    }
    async fn write(&self, key: &str, value: &str) -> Outcome<()> {
        Ok(self.clone().set(key, value).await?)
    }
}

/// What one writes without either.
#[derive(Clone, Default)]
struct LockedMap(Arc<Mutex<HashMap<String, Vec<u8>>>>);

impl Cache for LockedMap {
    async fn count(&self, key: &str) -> Outcome<i64> {
        let mut map = self.0.lock().expect("nobody panics in here");
        let count = map.get(key).map_or(Ok(0), |text| number(text))?;
        map.insert(key.to_owned(), (count + 1).to_string().into_bytes());
        Ok(count + 1)
    }
    async fn read(&self, key: &str) -> Outcome<Option<Vec<u8>>> {
        Ok(self.0.lock().expect("nobody panics in here").get(key).cloned())
    }
    async fn write(&self, key: &str, value: &str) -> Outcome<()> {
        self.0.lock().expect("nobody panics in here").insert(key.to_owned(), value.into());
        Ok(())
    }
}

fn number(text: &[u8]) -> Outcome<i64> {
    Ok(std::str::from_utf8(text)?.parse()?)
}

fn profile_of(user: usize) -> String {
    format!(r#"{{"user":{user},"name":"Alice","interests":["sailing","chess"]}}"#)
}

async fn profile<C: Cache>(State(cache): State<C>, Path(user): Path<usize>) -> Result<Vec<u8>, String> {
    let answer = async {
        cache.count(&format!("visits:{user}")).await?;
        let key = format!("profile:{user}");
        if let Some(profile) = cache.read(&key).await? {
            return Ok(profile);
        }
        // Stands for a database.
        tokio::time::sleep(Duration::from_millis(2)).await;
        let profile = profile_of(user);
        cache.write(&key, &profile).await?;
        Outcome::Ok(profile.into_bytes())
    };
    answer.await.map_err(|error| error.to_string())
}

/// Reads per second of tasks that call the cache directly for a round, and check every answer.
async fn read_directly(cache: &impl Cache, profiles: &Arc<[(String, String)]>) -> Outcome<f64> {
    let (began, mut tasks, mut done) = (Instant::now(), JoinSet::new(), 0);
    for task in 0..TASKS {
        let (cache, profiles) = (cache.clone(), profiles.clone());
        tasks.spawn(async move {
            let mut done = 0;
            for some in profiles.chunks(100).cycle().skip(task).take_while(|_| began.elapsed() < ROUND) {
                for (key, profile) in some {
                    if cache.read(key).await?.as_deref() != Some(profile.as_bytes()) {
                        return Err(format!("wrong answer for {key}").into());
                    }
                }
                done += some.len();
                // A read that need not wait lets no other task run.
                tokio::task::yield_now().await;
            }
            Outcome::Ok(done)
        });
    }
    while let Some(reads) = tasks.join_next().await {
        done += reads??;
    }
    Ok(done as f64 / began.elapsed().as_secs_f64())
}

/// Prints what tasks get from each cache without a service around it.
async fn compare_reads(db: &GridKv, name: &str, reference: &impl Cache) -> Outcome<()> {
    let profiles: Arc<[_]> = (0..USERS).map(|user| (format!("direct:{user}"), profile_of(user))).collect();
    for (key, profile) in profiles.iter() {
        db.write(key, profile).await?;
        reference.write(key, profile).await?;
    }
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        ours.push(read_directly(db, &profiles).await?);
        theirs.push(read_directly(reference, &profiles).await?);
    }
    println!("{TASKS} tasks read {USERS} profiles again and again, {ROUNDS} rounds of {ROUND:?} each, in turn\n");
    println!("{:<16}{:>12}", "directly from", "reads/s");
    println!("{:<16}{:>12.0}\n{name:<16}{:>12.0}\n", "GridKV", median(ours), median(theirs));
    Ok(())
}

/// A client that asks for one user after the other until the round is over, and fails at the first wrong answer.
async fn client(mut stream: BufReader<TcpStream>, number: usize, end: Instant) -> Outcome<Latencies> {
    let (mut latencies, mut line, mut body) = (Latencies::default(), String::new(), Vec::new());
    let mut user = number;
    while Instant::now() < end {
        user = (user * 31 + 7) % USERS;
        let asked = Instant::now();
        stream.write_all(format!("GET /{user} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes()).await?;
        let mut len = 0;
        loop {
            line.clear();
            stream.read_line(&mut line).await?;
            match line.trim_end().split_once(": ") {
                Some((name, value)) if name.eq_ignore_ascii_case("content-length") => len = value.parse()?,
                None if line.trim_end().is_empty() => break,
                _ => {}
            }
        }
        body.resize(len, 0);
        stream.read_exact(&mut body).await?;
        latencies.record(asked.elapsed());
        if body != profile_of(user).as_bytes() {
            return Err(format!("wrong answer for user {user}: {}", String::from_utf8_lossy(&body)).into());
        }
    }
    Ok(latencies)
}

/// A service with that cache, and what its rounds showed.
struct Service<C> {
    name: &'static str,
    cache: C,
    port: u16,
    rates: Vec<f64>,
    latencies: Latencies,
}

impl<C: Cache> Service<C> {
    async fn start(name: &'static str, cache: C) -> Outcome<Service<C>> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let router = Router::new().route("/{user}", get(profile::<C>)).with_state(cache.clone());
        tokio::spawn(async move { axum::serve(listener, router).await });
        Ok(Service { name, cache, port, rates: Vec::new(), latencies: Latencies::default() })
    }

    async fn round(&mut self) -> Outcome<()> {
        let (mut streams, mut clients, mut done) = (Vec::new(), JoinSet::new(), 0);
        for _ in 0..CLIENTS {
            let stream = TcpStream::connect(("127.0.0.1", self.port)).await?;
            stream.set_nodelay(true)?;
            streams.push(BufReader::new(stream));
        }
        let began = Instant::now();
        for (number, stream) in streams.into_iter().enumerate() {
            clients.spawn(client(stream, number, began + ROUND));
        }
        while let Some(latencies) = clients.join_next().await {
            let latencies = latencies??;
            done += latencies.count();
            self.latencies.add(latencies);
        }
        self.rates.push(done as f64 / began.elapsed().as_secs_f64());
        Ok(())
    }

    /// Prints the figures and returns the requests per second. Every request must have been counted, once.
    async fn report(mut self) -> Outcome<f64> {
        let mut visits = 0;
        for user in 0..USERS {
            let counted = self.cache.read(&format!("visits:{user}")).await?;
            visits += counted.map_or(Ok(0), |text| number(&text))?;
        }
        let asked = self.latencies.count();
        if visits != asked as i64 {
            return Err(format!("{}: {asked} requests were answered, and {visits} counted", self.name).into());
        }
        let rate = median(self.rates);
        let [p50, p99, p999] = self.latencies.quantiles([0.5, 0.99, 0.999]).map(|time| time.as_secs_f64() * 1000.0);
        println!("{:<16}{rate:>12.0}{p50:>10.1} ms{p99:>10.1} ms{p999:>10.1} ms", self.name);
        Ok(rate)
    }
}

async fn compare(name: &'static str, reference: impl Cache) -> Outcome<()> {
    let db = GridKv::builder().start_async().await?;
    compare_reads(&db, name, &reference).await?;
    let mut inside = Service::start("GridKV", db).await?;
    let mut beside = Service::start(name, reference).await?;
    println!("{CLIENTS} clients, {ROUNDS} rounds of {ROUND:?} each, in turn\n");
    for _ in 0..ROUNDS {
        inside.round().await?;
        beside.round().await?;
    }
    println!("{:<16}{:>12}{:>13}{:>13}{:>13}", "the service with", "requests/s", "median", "p99", "p99.9");
    let ratio = inside.report().await? / beside.report().await?;
    println!(
        "\nverdict: with GridKV it answers {ratio:.2} times as many requests as with {name}; all right, none lost"
    );
    Ok(())
}

#[tokio::main]
async fn main() -> Outcome<()> {
    allow_many_files();
    match RedisServer::start() {
        Some(server) => compare("redis-server", client::connect(server.url()).await?).await,
        None => compare("a locked map", LockedMap::default()).await,
    }
}
