//! A web service whose instances share their data: the program for the pods of `deploy/embedded.yaml`.
//!
//! `POST /visits/NAME` on port 8080 counts a visit, and any instance gives the next number. The order matters: the
//! service opens its port when the node is ready, and closes the node after its last request. Without `close` each
//! rollout would be a series of crashes.

use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::post;
use gridkv::GridKv;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let variable = |name| std::env::var(name).map_err(|_| format!("set {name}, as deploy/embedded.yaml does"));
    let port = |number| SocketAddr::from((Ipv4Addr::UNSPECIFIED, number));
    let db = GridKv::builder()
        .cores("1")?
        // The node shares the pod's memory with the application, so it takes no limit by itself.
        .max_memory(256 << 20)
        .peer_listen(port(7380))
        .http(port(9379))
        .seeds([variable("GRIDKV_SEED")?])
        .expect_nodes(variable("GRIDKV_EXPECT_NODES")?.parse()?)
        .secret_file(variable("GRIDKV_SECRET_FILE")?)
        .start_async()
        .await?;

    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    let watch = signals.handle();
    let mut stopped = tokio::task::spawn_blocking(move || signals.forever().next());
    let served: Result<(), Box<dyn Error>> = async {
        tokio::select! {
            ready = db.ready() => ready?,
            _ = &mut stopped => return Ok(()),
        }
        let service = Router::new().route("/visits/{name}", post(visit)).with_state(db.clone());
        let listener = TcpListener::bind(port(8080)).await?;
        Ok(axum::serve(listener, service).with_graceful_shutdown(async move { drop(stopped.await) }).await?)
    }
    .await;
    watch.close();
    // Hands this instance's copies to the others.
    db.close().await?;
    served
}

async fn visit(State(db): State<GridKv>, Path(name): Path<String>) -> (StatusCode, String) {
    match db.incr(format!("visits:{name}"), 1).await {
        Ok(count) => (StatusCode::OK, format!("{count}\n")),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}
