//! Runs the suites of presence and driver, and the command scripts, on light nodes.

use std::process::ExitCode;

use super::presence::backend::{Nodes, check_shutdown};
use super::script::{self, Flavour, Target};
use super::{driver, presence};
use crate::harness::failure::{Outcome, ensure};
use crate::harness::figures::{exit_code, failed, figure, skipped};
use crate::harness::process::{Cluster, NodeOptions};

/// The scripts whose commands a node with `copy=never` refuses.
const NEED_A_COPY: [&str; 2] = ["saving", "tracking"];

/// The name and result of each check.
type Results = Vec<(String, Outcome)>;

/// The suites that run on light nodes.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Suite {
    /// `ClusterPresence` on three light nodes
    Presence,
    /// `ClusterDriver` on three light nodes
    Driver,
    /// The command scripts, with connections A and B at light nodes and C at a replica
    Scripts,
}

/// Runs the suites, and prints each failed check.
///
/// # Errors
/// Fails if the nodes do not start as light nodes.
pub async fn run(suites: &[Suite]) -> Outcome<ExitCode> {
    let mut total = 0;
    for suite in suites {
        let results = match suite {
            Suite::Presence => Box::pin(run_presence()).await?,
            Suite::Driver => Box::pin(run_driver()).await?,
            Suite::Scripts => Box::pin(run_scripts()).await?,
        };
        let count = results.len();
        let failures: usize = results.into_iter().map(|(name, it)| failed(&name, it)).sum();
        figure(format!("{suite:?} on light nodes: {count} checks, {failures} failed"));
        total += failures;
    }
    Ok(exit_code(total))
}

async fn run_presence() -> Outcome<Results> {
    let nodes = Nodes::start_light(3).await?;
    let backend = presence::Backend::new("light", nodes.presences())?;
    let mut results = Results::new();
    for check in presence::all() {
        results.push((check.0.to_owned(), backend.run(check).await));
    }
    let shared = results.len();
    while let Some(it) = presence::clustered::run(results.len() - shared, &nodes, &backend).await {
        results.push((it.0.to_owned(), it.1));
    }
    results.push(("the end".to_owned(), check_shutdown(&backend).await));
    nodes.leave().await;
    Ok(results)
}

async fn run_driver() -> Outcome<Results> {
    let nodes = Nodes::start_light(3).await?;
    let backend = driver::Backend::cluster(&nodes.nodes);
    let mut results = Results::new();
    for (name, run) in driver::suite::all() {
        driver::context("clear", backend.any().clear().await)?;
        results.push((name.to_owned(), driver::with_timeout(name, run(&backend)).await.flatten()));
    }
    nodes.leave().await;
    for (index, name) in driver::clustered::NAMES.into_iter().enumerate() {
        let nodes = Nodes::start_light(3).await?;
        results.push((name.to_owned(), driver::clustered::run(index, nodes).await));
    }
    Ok(results)
}

async fn run_scripts() -> Outcome<Results> {
    let mut cluster = Cluster::start(3).await?;
    for _ in 0..2 {
        cluster.join(NodeOptions { copy: Some("never".into()), ..NodeOptions::default() }).await?;
    }
    let nodes = cluster.resp().into_iter().rev().take(3).collect();
    let target = Target { flavour: Flavour::Quorate, nodes, first: 0 };
    let mut results = Results::new();
    for script in script::load_all(&script::folder())? {
        if NEED_A_COPY.contains(&script.name.as_str()) {
            skipped(format!("the script {}, because it needs a copy", script.name));
            continue;
        }
        results.push((script.name.clone(), script::run(&script, &target).await.map(drop)));
    }
    for node in cluster.nodes().skip(3) {
        let is_light = node.status().await?["node"]["copy"] == false;
        ensure(is_light, || format!("{} has a copy despite copy=never", node.id))?;
    }
    Ok(results)
}
