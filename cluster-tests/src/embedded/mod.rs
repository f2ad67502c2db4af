//! A test program that embeds a node and calls it through the Rust API, as a game server does.
//!
//! The harness treats it like `quorate serve`: it has the same flags, signals, HTTP port and
//! `ready` line. It also prints each node event. See `port` for the commands it accepts.
#![expect(clippy::print_stdout, reason = "the lines are for the one that started this program")]

mod calls;
mod load;
mod port;

pub(crate) use port::{GREETING, PLANT_VARIABLE};

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use quorate::internal::{http, resp};
use quorate::node::Node;
use quorate::node::config::File;
use tokio::net::TcpListener;

use crate::harness::failure::{Failure, Outcome};

/// The command line, as built by [`crate::harness::process::NodeOptions`].
#[derive(Debug, Args)]
pub struct Line {
    #[arg(long)]
    name: String,
    #[arg(long)]
    listen: SocketAddr,
    #[arg(long)]
    seed: Vec<SocketAddr>,
    #[arg(long)]
    bootstrap_expect: Option<u16>,
    #[arg(long)]
    secret_file: Option<PathBuf>,
    /// The address of the client port
    #[arg(long)]
    resp: SocketAddr,
    #[arg(long)]
    http: SocketAddr,
    #[arg(long)]
    config: Option<PathBuf>,
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Run workloads from standard input, and leave at its end; used by `bench hiqlite` and `bench apis`
    #[arg(long)]
    load: bool,
}

type Settings = File<resp::Config, http::Config>;

fn to_failure(error: impl std::fmt::Display) -> Failure {
    Failure::new(error.to_string())
}

fn settings(line: &Line) -> Outcome<Settings> {
    let text = line.config.as_ref().map(std::fs::read_to_string).transpose()?.unwrap_or_default();
    let mut settings = Settings::read(&text).map_err(to_failure)?;
    settings.node.name = Some(line.name.parse().map_err(to_failure)?);
    settings.node.listen = line.listen;
    settings.node.seeds = line.seed.iter().map(ToString::to_string).collect();
    settings.node.data_dir.clone_from(&line.data_dir);
    settings.cluster.secret_file.clone_from(&line.secret_file);
    settings.cluster.bootstrap_expect =
        line.bootstrap_expect.unwrap_or(settings.cluster.bootstrap_expect);
    (settings.http.enabled, settings.http.listen) = (true, line.http);
    settings.check().map_err(to_failure)?;
    Ok(settings)
}

/// Runs the program until it is asked to leave.
///
/// # Errors
/// When the node does not start, or stops by itself.
pub async fn run(line: &Line) -> Outcome<ExitCode> {
    let mut terminate = crate::harness::process::terminations()?;
    let (config, _, http) = settings(line)?.split();
    let node = tokio::select! {
        started = Box::pin(Node::start(config)) => started.map_err(to_failure)?,
        _ = terminate.recv() => return Ok(ExitCode::SUCCESS),
    };
    let http = http::Server::bind(&node, &http).await.map_err(to_failure)?;
    let listener = TcpListener::bind(line.resp).await?;
    let (id, cluster) = (node.id(), node.address());
    let (resp, http_address) = (listener.local_addr()?, http.address());
    println!("ready node={id} cluster={cluster} resp={resp} http={http_address}");
    let watched = node.clone();
    let printer = tokio::spawn(async move {
        watched.ready().await;
        let mut events = watched.events();
        while let Some(event) = events.next().await {
            println!("event: {event:?}");
        }
    });
    tokio::select! {
        never = port::serve(&node, &listener) => never?,
        ended = calls::serve(&node), if line.load => ended?,
        reason = node.stopped() => return Err(Failure::new(reason)),
        _ = terminate.recv() => {}
    }
    printer.abort();
    node.hand_over().await;
    drop(listener);
    node.leave().await;
    Ok(ExitCode::SUCCESS)
}
