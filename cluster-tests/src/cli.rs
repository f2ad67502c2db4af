//! The command line of `cluster-tests`; see `README.md`.
//!
//! This module is in the library so that each tool is compiled once. Exit code 0 means that
//! everything requested ran and passed.
#![expect(clippy::print_stderr, reason = "this is a program for a terminal")]

use std::ffi::OsString;
use std::process::{Command, ExitCode};

use clap::{Args, Parser, Subcommand};

use crate::bench::{Bench, crowd};
use crate::check::{self, report};
use crate::compat::Compat;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures;
use crate::harness::network::{self, EnterResult};
use crate::harness::process::{
    Cluster, FORM_DEADLINE, Node, NodeOptions, RedisServer, redis_server, until_signal,
};
use crate::scenario::{Scenario, bound};
#[cfg(target_os = "linux")]
use crate::sim;
use crate::{embedded, jepsen};

const ALIASES: &str = include_str!("../aliases");

#[derive(Debug, Parser)]
#[command(about = "Tests whole clusters from outside", args_override_self = true)]
enum Verb {
    /// Runs real processes through partitions, kills and pauses for five minutes, and writes a report
    Partitions(jepsen::PartitionsLine),
    /// Runs whole clusters on simulated machines, each from a seed
    #[command(args_conflicts_with_subcommands = true)]
    #[cfg(target_os = "linux")]
    Sim {
        #[command(subcommand)]
        other: Option<Sim>,
        #[command(flatten)]
        line: sim::SimArgs,
    },
    /// Runs real processes under one family of faults, and checks their clients' history
    #[command(args_conflicts_with_subcommands = true)]
    Jepsen {
        #[command(subcommand)]
        other: Option<Jepsen>,
        #[command(flatten)]
        line: jepsen::Line,
    },
    /// Runs a scripted scenario on real processes
    #[command(subcommand)]
    Scenario(Scenario),
    /// Runs clients and programs that were written for Redis
    #[command(subcommand)]
    Compat(Compat),
    /// Runs benchmarks
    #[command(subcommand)]
    Bench(Bench),
    /// Starts servers, runs a command, and stops the servers when it exits
    With(WithLine),
    /// Runs one seed in this process; used by `sim`
    #[command(hide = true)]
    #[cfg(target_os = "linux")]
    SimSeed(sim::SeedArgs),
    /// Runs a test program with an embedded node
    #[command(hide = true)]
    Embedded(embedded::Line),
    /// A process with many nodes; a part of `bench crowd`
    #[command(hide = true)]
    CrowdWorker,
    /// A client that binds state and holds it; a part of `scenario bound`
    #[command(hide = true)]
    Hold(bound::HoldArgs),
}

#[derive(Debug, Subcommand)]
#[cfg(target_os = "linux")]
enum Sim {
    /// Replays a seed and prints its events
    Replay(sim::ReplayArgs),
    /// Plants known bugs in a copy of the sources, and counts the seeds that it takes to catch each
    Mutants(sim::mutants::MutantsArgs),
    /// Checks the formal models with spin
    Model {
        /// Run only the checks whose line contains this word
        word: Option<OsString>,
    },
}

#[derive(Debug, Subcommand)]
enum Jepsen {
    /// Runs for hours; memory and log must stay flat
    Soak(jepsen::SoakLine),
    /// Checks a recorded history
    Check(check::ProgramLine),
    /// Shows a history as a page with plots
    Report(report::Line),
}

#[derive(Debug, Args)]
struct WithLine {
    /// How many quorate nodes to start
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// The configuration file of the nodes
    #[arg(long, value_name = "FILE")]
    config: Option<std::path::PathBuf>,
    /// Start the first node alone and let the others join it: it leads, and SENTINEL names it
    #[arg(long)]
    first_leads: bool,
    /// Start a redis-server instead
    #[arg(long, conflicts_with_all = ["config", "first_leads"])]
    redis: bool,
    /// The command, which finds the servers in its environment
    #[arg(required = true, trailing_var_arg = true)]
    command: Vec<String>,
}

/// Expands the verb if it is an alias.
fn expand_alias(mut words: Vec<OsString>) -> Vec<OsString> {
    let mut rows = ALIASES.lines().filter(|row| !row.starts_with('#')).map(str::split_whitespace);
    if let Some(row) =
        rows.find(|row| words.get(1).is_some_and(|word| row.clone().next() == word.to_str()))
    {
        words.splice(1..2, row.skip(1).map(OsString::from));
    }
    words
}

/// Parses the command line and runs the verb.
pub fn main() -> ExitCode {
    run(Verb::parse_from(expand_alias(std::env::args_os().collect()))).unwrap_or_else(|failure| {
        eprintln!("cluster-tests: {failure}");
        ExitCode::FAILURE
    })
}

fn block_on(work: impl Future<Output = Outcome<ExitCode>>) -> Outcome<ExitCode> {
    tokio::runtime::Runtime::new()?.block_on(work)
}

fn run(verb: Verb) -> Outcome<ExitCode> {
    let passed = |()| ExitCode::SUCCESS;
    match verb {
        #[cfg(target_os = "linux")]
        Verb::Sim { other: None, line } => block_on(sim::run_seeds(&line)),
        // Create no other runtime when replaying a seed: tokio seeds its generators from a
        // process-wide counter.
        #[cfg(target_os = "linux")]
        Verb::SimSeed(line) => sim::seed(&line),
        #[cfg(target_os = "linux")]
        Verb::Sim { other: Some(Sim::Replay(line)), .. } => sim::replay(&line),
        #[cfg(target_os = "linux")]
        Verb::Sim { other: Some(Sim::Mutants(line)), .. } => sim::mutants::run(&line).map(passed),
        #[cfg(target_os = "linux")]
        Verb::Sim { other: Some(Sim::Model { word }), .. } => {
            crate::harness::process::exec_suite("sim", &["model".into(), word.unwrap_or_default()])
        }
        Verb::Partitions(line) => block_on(jepsen::partitions(&line)),
        Verb::Jepsen { other: None, line } => block_on(jepsen::run(&line)),
        Verb::Jepsen { other: Some(Jepsen::Soak(line)), .. } => block_on(jepsen::soak(&line)),
        Verb::Jepsen { other: Some(Jepsen::Check(line)), .. } => check::run_program(&line),
        Verb::Jepsen { other: Some(Jepsen::Report(line)), .. } => report::run(&line).map(passed),
        Verb::Scenario(scenario) => block_on(run_scenario(&scenario)),
        Verb::Compat(compat) => block_on(compat.run()),
        Verb::Bench(bench) => block_on(run_bench(&bench)),
        Verb::CrowdWorker => crowd::run_worker(),
        Verb::With(line) => block_on(until_signal(with_servers(&line))),
        Verb::Embedded(line) => block_on(embedded::run(&line)),
        Verb::Hold(line) => block_on(bound::hold(&line)),
    }
}

/// Runs a benchmark. `crowd` gets its own network namespace, because it counts packets.
async fn run_bench(bench: &Bench) -> Outcome<ExitCode> {
    if matches!(bench, Bench::Crowd(_)) {
        match network::enter()? {
            EnterResult::Inside(_) => {}
            EnterResult::Exited(code) => return Ok(code),
            EnterResult::Unsupported(reason) => {
                figures::note(format!("warning: other programs' packets count too: {reason}"))
            }
        }
    }
    until_signal(Box::pin(bench.run())).await
}

/// Runs a scenario, in network namespaces if it needs them.
async fn run_scenario(scenario: &Scenario) -> Outcome<ExitCode> {
    let mut namespace = None;
    if let Some(part) = scenario.needs_network() {
        match network::enter()? {
            EnterResult::Inside(network) => namespace = Some(network),
            EnterResult::Exited(code) => return Ok(code),
            EnterResult::Unsupported(reason) => {
                figures::skipped(format!("{part}, because {reason}"))
            }
        }
    }
    until_signal(Box::pin(scenario.run(namespace))).await
}

async fn with_servers(line: &WithLine) -> Outcome<ExitCode> {
    let list = |items: &[String]| items.join(",");
    if line.redis {
        let program =
            redis_server().ok_or_else(|| Failure::new("no redis-server is to be found"))?;
        let server = RedisServer::start(&program).await?;
        let address = server.address.to_string();
        return run_command(line, &[("FLAVOUR", "redis".into()), ("RESP", address)]).await;
    }
    let config = line.config.as_ref().map(std::path::absolute).transpose()?;
    let initial_nodes = if line.first_leads { 1 } else { line.nodes };
    let extra_args: Vec<String> =
        config.iter().flat_map(|file| ["--config".into(), file.display().to_string()]).collect();
    let options = NodeOptions { extra_args, ..NodeOptions::default() };
    let mut cluster = Cluster::start_with(initial_nodes, |_, first, _| {
        first.clone_from(&options);
        Ok(())
    })
    .await?;
    for _ in initial_nodes..line.nodes {
        cluster.join(options.clone()).await?;
    }
    if line.first_leads {
        cluster.settle(line.nodes.min(3), FORM_DEADLINE).await?;
    }
    let list_of =
        |field: fn(&Node) -> String| list(&cluster.nodes().map(field).collect::<Vec<_>>());
    let environment = [
        ("FLAVOUR", "quorate".to_owned()),
        ("RESP", list_of(|node| node.resp.to_string())),
        ("HTTP", list_of(|node| node.http.to_string())),
        ("PIDS", list_of(|node| node.process.pid().to_string())),
        ("LEADER", (cluster.leader().await? - 1).to_string()),
        ("PROGRAM", cluster.program.display().to_string()),
    ];
    let code = run_command(line, &environment).await?;
    if code != ExitCode::SUCCESS {
        for node in cluster.nodes() {
            eprintln!("{}", node.process.log_tail());
        }
    }
    Ok(code)
}

/// Runs the command with `QUORATE_TEST_*` variables.
async fn run_command(line: &WithLine, environment: &[(&str, String)]) -> Outcome<ExitCode> {
    let Some((program, arguments)) = line.command.split_first() else {
        return Err(Failure::new("no command"));
    };
    let mut command = Command::new(program);
    command.args(arguments);
    for (name, value) in environment {
        command.env(format!("QUORATE_TEST_{name}"), value);
    }
    if let Some(folder) = std::env::current_exe()?.parent() {
        command.env("QUORATE_TEST_TOOLS", folder);
    }
    let mut child = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
    let code = child.wait().await?.code().and_then(|code| u8::try_from(code).ok());
    Ok(ExitCode::from(code.unwrap_or(1)))
}

// Some aliases name the simulator.
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;

    #[test]
    fn every_alias_stands_for_a_verb() {
        Verb::command().debug_assert();
        for name in ALIASES.lines().skip(1).filter_map(|row| row.split(' ').next()) {
            let parsed =
                Verb::try_parse_from(expand_alias(vec!["cluster-tests".into(), name.into()]));
            let kind = parsed.err().map(|error| error.kind());
            assert!(
                matches!(kind, None | Some(ErrorKind::MissingRequiredArgument)),
                "{name}: {kind:?}"
            );
        }
    }
}
