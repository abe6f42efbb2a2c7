//! A leaderboard on three embedded nodes.
//!
//! Three game servers add points to one sorted set, each through its own node. One stops, and the others still have
//! every point.
//!
//! `cargo run --release --example leaderboard`

use std::time::Duration;

use gridkv::{Error, GridKv};

const PLAYERS: [&str; 5] = ["Ada", "Brian", "Edsger", "Grace", "Leslie"];
const ROUNDS: u32 = 20;

async fn play(db: GridKv) -> Result<(), Error> {
    let (scores, games) = (db.sorted_set("scores"), db.hash("games"));
    for _ in 0..ROUNDS {
        for (points, player) in (1u32..).zip(PLAYERS) {
            scores.incr(player, points.into()).await?;
            games.incr(player, 1).await?;
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let mut nodes: Vec<GridKv> = Vec::new();
    for _ in 0..3 {
        let seed = nodes.first().and_then(GridKv::peer_addr).map(|addr| addr.to_string());
        let builder = GridKv::builder().cores("1")?.peer_listen(([127, 0, 0, 1], 0).into()).seeds(seed);
        let node = builder.shutdown_timeout(Duration::from_secs(2)).start_async().await?;
        node.ready().await?;
        nodes.push(node);
    }
    let servers: Vec<_> = nodes.iter().map(|node| tokio::spawn(play(node.clone()))).collect();
    for server in servers {
        server.await.expect("no game panics")?;
    }
    nodes[2].close().await?;

    let (best, games) = (nodes[1].sorted_set("scores").rev_range(..3).await?, nodes[1].hash("games").json::<u32>());
    for (place, (player, points)) in (1..).zip(&best) {
        let played = games.get(player).await?.unwrap_or(0);
        println!("{place}. {}: {points} points in {played} games", String::from_utf8_lossy(player));
    }
    assert_eq!(best[0], ("Leslie".into(), f64::from(3 * 5 * ROUNDS)));
    Ok(())
}

#[test]
fn no_point_is_lost() {
    main().unwrap();
}
