//! Four in a row for any number of processes, with no other server. README.md explains the parts.

mod game;
mod leaderboard;
mod room;
mod web;

use anyhow::{Context, bail};
use quorate::Node;
use tokio::net::TcpListener;
#[cfg(unix)]
use tokio::signal::unix::{SignalKind, signal};

use crate::web::App;

const USAGE: &str = "usage: four-in-a-row GAME_IP:PORT [CLUSTER_PAGE_IP:PORT]";
/// Filters out routine logs from quorate's dependencies.
const LOG: &str = "info,openraft=error,openraft::raft=off,chitchat=warn";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_env_filter(LOG).with_writer(std::io::stderr).init();
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().context(USAGE)?;
    let listener = TcpListener::bind(&address).await;
    let listener = listener.with_context(|| format!("cannot listen on {address}; {USAGE}"))?;

    let mut builder = Node::builder().cluster("four-in-a-row");
    if let Some(page) = arguments.next() {
        builder = builder.http(page);
    }
    let node = builder.start().await?;
    let app = App { db: node.db(), matches: node.rooms(room::KIND).await? };

    #[cfg(unix)]
    let mut terminate = signal(SignalKind::terminate())?;
    #[cfg(windows)]
    let mut terminate = tokio::signal::windows::ctrl_break()?;
    println!("node {} plays at http://{}", node.id(), listener.local_addr()?);
    tokio::select! {
        served = axum::serve(listener, web::routes(app)) => served?,
        why = node.stopped() => bail!("the node stopped: {why}"),
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    node.leave().await;
    Ok(())
}
