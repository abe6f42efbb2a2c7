//! A client of the reference server. Not a part of the library beside it: `cargo build` builds that, and would build
//! the Redis client and its runtime for everybody.

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, RedisResult};

/// A connection that waits for its answers however busy this machine is; by itself it would give up after 500 ms.
pub(crate) async fn connect(url: String) -> RedisResult<MultiplexedConnection> {
    let patient = AsyncConnectionConfig::new().set_response_timeout(None);
    Client::open(url)?.get_multiplexed_async_connection_with_config(&patient).await
}
