//! redis-rs, which asks the nodes as Sentinels for each connection.

use redis::TypedCommands;
use redis::sentinel::{SentinelClient, SentinelServerType};
use serde_json::json;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let ports = std::env::var("SENTINELS")?;
    let sentinels = Vec::from_iter(ports.split(',').map(|port| format!("redis://127.0.0.1:{port}")));
    let client = |role| SentinelClient::build(sentinels.clone(), "mymaster".to_owned(), None, role);
    let (mut master, mut replica) = (client(SentinelServerType::Master)?, client(SentinelServerType::Replica)?);
    for line in std::io::stdin().lines() {
        let request: Vec<String> = serde_json::from_str(&line?)?;
        let length = match request[0].as_str() {
            "write" => master.get_connection().and_then(|mut node| node.rpush("written", &request[1])),
            _ => replica.get_connection().and_then(|mut node| node.llen("written")),
        };
        match length {
            Ok(length) => println!("{}", json!({"value": length})),
            Err(error) => println!("{}", json!({"error": error.to_string()})),
        }
    }
    Ok(())
}
