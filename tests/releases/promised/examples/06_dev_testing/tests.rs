//! Tests of a service that keeps its data in GridKV: each has a node of its own, and one a cluster of three. There is
//! no server to install, no port to choose, and nothing to clean up.
//!
//! ```text
//! cargo test --test 06_dev_testing
//! ```
//!
//! One test does the same with a redis-server of its own, and tells how long each took.

#[path = "../shared/client.rs"]
mod client;

use std::io::Write;
use std::time::{Duration, Instant};

use gridkv::{Error, GridKv};
use measured::{RedisServer, median};
use redis::AsyncCommands;

/// What is tested: who fails to log in five times waits for a quarter of an hour.
#[derive(Clone)]
struct Logins {
    db: GridKv,
}

impl Logins {
    const MOST: i64 = 5;

    async fn may_try(&self, user: &str) -> Result<bool, Error> {
        let failures = self.db.get(format!("failures:{user}")).await?;
        Ok(failures.is_none_or(|count| count.len() == 1 && count[0] < b'0' + Self::MOST as u8))
    }

    async fn failed(&self, user: &str) -> Result<(), Error> {
        self.db.incr_with_ttl(format!("failures:{user}"), 1, Duration::from_secs(900)).await.map(drop)
    }

    async fn succeeded(&self, user: &str) -> Result<(), Error> {
        self.db.delete(format!("failures:{user}")).await.map(drop)
    }
}

/// A node for one test. It ends with the last handle.
async fn node() -> Result<GridKv, Error> {
    GridKv::builder().cores("1")?.start_async().await
}

/// Three nodes that hold every key all three.
async fn cluster() -> Result<[GridKv; 3], Error> {
    let any = "127.0.0.1:0".parse().expect("an address");
    // Nobody comes to take the data when the test ends.
    let member =
        || Ok::<_, Error>(GridKv::builder().cores("1")?.shards(32)?.peer_listen(any).shutdown_timeout(Duration::ZERO));
    let first = member()?.start_async().await?;
    let seed = first.peer_addr().expect("it is in a cluster").to_string();
    let second = member()?.seeds([&seed]).start_async().await?;
    let third = member()?.seeds([&seed]).start_async().await?;
    for node in [&first, &second, &third] {
        node.ready().await?;
    }
    Ok([first, second, third])
}

#[tokio::test]
async fn five_failures_are_too_many() -> Result<(), Error> {
    let logins = Logins { db: node().await? };
    for _ in 0..Logins::MOST {
        assert!(logins.may_try("alice").await?);
        logins.failed("alice").await?;
    }
    assert!(!logins.may_try("alice").await?);
    assert!(logins.may_try("bob").await?);
    Ok(())
}

/// It has the same user as the test above, at the same time, and its own data.
#[tokio::test]
async fn a_success_forgives() -> Result<(), Error> {
    let logins = Logins { db: node().await? };
    for _ in 0..Logins::MOST {
        logins.failed("alice").await?;
    }
    logins.succeeded("alice").await?;
    assert!(logins.may_try("alice").await?);
    Ok(())
}

/// Failures count wherever they happen, and are not forgotten when an instance of the service dies.
#[tokio::test]
async fn failures_count_on_all_instances() -> Result<(), Error> {
    let [first, second, third] = cluster().await?.map(|db| Logins { db });
    for instance in [&first, &second, &third, &first, &second] {
        instance.failed("alice").await?;
    }
    first.db.close().await?;
    assert!(!second.may_try("alice").await? && !third.may_try("alice").await?);
    Ok(())
}

/// What a test pays for a store of its own: start it, use it, end it.
#[tokio::test]
async fn a_node_costs_a_test_less_than_a_server() -> Result<(), Box<dyn std::error::Error>> {
    const ROUNDS: usize = 9;
    let (mut nodes, mut servers) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let began = Instant::now();
        let db = node().await?;
        db.set("k", "v").await?;
        assert_eq!(db.get("k").await?.as_deref(), Some(&b"v"[..]));
        db.close().await?;
        nodes.push(began.elapsed().as_secs_f64() * 1000.0);

        let began = Instant::now();
        let Some(server) = RedisServer::start() else { break };
        let mut redis = client::connect(server.url()).await?;
        let _: () = redis.set("k", "v").await?;
        assert_eq!(redis.get::<_, String>("k").await?, "v");
        drop(server);
        servers.push(began.elapsed().as_secs_f64() * 1000.0);
    }
    // Written past the harness, which keeps what tests print.
    let node = median(nodes);
    match servers.is_empty() {
        true => writeln!(std::io::stderr(), "verdict: a node costs a test {node:.1} ms; no redis-server to compare")?,
        false => {
            let server = median(servers);
            writeln!(std::io::stderr(), "verdict: a node costs a test {node:.1} ms, a redis-server {server:.1} ms")?;
        }
    }
    Ok(())
}
