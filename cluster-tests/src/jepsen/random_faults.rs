//! The course of a `jepsen` run: random faults, one after the other, until its time is over.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use tokio::time::{Instant, sleep};

use super::conclusion::Report;
use super::load::LoadConfig;
use super::nemesis::{Abilities, Family, Fault, FaultEnv, FaultStatus, LIGHT_SLOT, Nemesis};
use super::partitions::Plant;
use super::players::Game;
use super::run::{Run, SETTLE_DEADLINE, Setup};
use super::verdict::RunStatus;
use super::workload::Workload;
use super::{audit, samples};
use crate::check::history::{FaultOutcome, Line};
use crate::embedded::PLANT_VARIABLE;
use crate::harness::failure::Outcome;
use crate::harness::network::Network;
use crate::harness::process::{Cluster, Settings};
use crate::harness::rng::Rng;

/// Range of the pause between two faults.
const FAULT_GAP: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(5));
/// The same with players, and the pause at the end. Some of their promises hold only from five
/// seconds after a fault, and a join may take another five.
const PLAYERS_GAP: (Duration, Duration) = (Duration::from_secs(7), Duration::from_secs(9));
const PLAYERS_LAST_GAP: Duration = Duration::from_secs(12);
/// Each namespace counts as its own host. Snapshots are frequent, so that faults hit them.
const CONFIG: &str = "[cluster]\nvoters_target = {nodes}\n\n[consensus]\nsnapshot_log_bytes = \"256 KiB\"\n\n\
     [node]\nhost = \"host-{slot}\"\n";

#[derive(Debug, Clone)]
pub(super) struct Options {
    /// The families of faults, which take turns.
    pub(super) families: Vec<Family>,
    pub(super) nodes: usize,
    pub(super) time: Duration,
    pub(super) load: LoadConfig,
    pub(super) rng_seed: Option<u64>,
    pub(super) is_durable: bool,
    pub(super) has_embedded: bool,
    pub(super) has_light_nodes: bool,
    pub(super) out: Option<PathBuf>,
    /// Whether memory and disk are measured and must not grow.
    pub(super) is_soak: bool,
    /// Whether one kind of the family's faults is enough.
    pub(super) is_brief: bool,
    /// Whether the nodes keep their whole log, which is read at the end.
    pub(super) audits_logs: bool,
    pub(super) plant: Option<Plant>,
}

impl Options {
    /// Describes a run with durable nodes, the last of them embedded.
    pub(super) fn new(families: &[Family], nodes: usize, time: Duration, load: LoadConfig) -> Self {
        Self {
            families: families.to_vec(),
            nodes,
            time,
            load,
            rng_seed: None,
            is_durable: true,
            has_embedded: true,
            has_light_nodes: false,
            out: None,
            is_soak: false,
            is_brief: false,
            audits_logs: false,
            plant: None,
        }
    }
}

/// Performs the run. `missing` is the reason why there is no network, if there is none.
///
/// # Errors
/// When the cluster does not form.
pub(super) async fn run(
    options: &Options,
    network: Option<Network>,
    missing: Option<&str>,
) -> Outcome<Report> {
    let abilities = Abilities::probe(missing);
    let mut left_out = Vec::new();
    let mut nemeses = Vec::new();
    for family in options.families.iter().copied() {
        match abilities.missing(family) {
            Some(reason) => left_out.push(format!("{family}: {reason}")),
            None => nemeses.push(Nemesis::new(family)),
        }
    }
    if nemeses.is_empty() {
        let lines = left_out.iter().map(|text| format!("left out: {text}")).collect();
        return Ok(Report { end: RunStatus::Skipped, lines });
    }
    let mut rng = Rng::new(options.rng_seed);
    let mut env = environment(options, network, rng.fork(), abilities)?;
    let mut load = options.load.clone();
    let game = load.workloads.contains(&Workload::Colyseus);
    let game = game.then(|| Game::install(&mut env.cluster, options.nodes)).transpose();
    let game = game.unwrap_or_else(|reason| {
        left_out.push(format!("colyseus: {reason}"));
        load.workloads.retain(|workload| *workload != Workload::Colyseus);
        None
    });
    for nemesis in &mut nemeses {
        nemesis.prepare(&mut env).await?;
    }
    let setup = Setup {
        name: Vec::from_iter(nemeses.iter().map(|it| it.family().name())).join(","),
        voters: options.nodes,
        load,
        rng_seed: rng.rng_seed(),
        out: options.out.clone(),
        shows_progress: true,
    };
    let mut run = Run::start(setup, env).await?;
    run.conclusion.left_out = left_out;
    let players = game.map(|it| it.start_players(&run.env.cluster, run.journal())).transpose()?;
    let gap = if players.is_some() { PLAYERS_GAP } else { FAULT_GAP };
    let injected = inject_faults(&mut run, &mut nemeses, gap, Instant::now() + options.time).await;
    run.require("the nemesis", injected);
    if let Some(players) = players {
        run.status.set("calm");
        sleep(PLAYERS_LAST_GAP).await;
        let stopped = players.stop().await;
        run.require("the players", stopped);
    }
    let settled = run.cluster().settle(options.nodes, SETTLE_DEADLINE).await;
    run.require("the last phase", settled);
    run.env.observe_roles().await;
    let (figures, leaks) = samples::check_growth(&run.wind_down().await);
    if !options.is_brief {
        run.conclusion.remarks.extend(figures);
    }
    if options.is_soak {
        run.conclusion.reasons.extend(leaks);
    }
    if options.audits_logs {
        let keys = run.journal().live_keys();
        let audited = audit::logs(run.cluster(), &keys).await;
        run.require("the audit of the logs", audited);
    }
    require_coverage(&mut run, &nemeses, options);
    run.conclude().await
}

fn environment(
    options: &Options,
    network: Option<Network>,
    rng: Rng,
    abilities: Abilities,
) -> Outcome<FaultEnv> {
    let config = CONFIG.replace("{nodes}", &options.nodes.to_string());
    let config = if options.audits_logs { config.replace("256 KiB", "2 GiB") } else { config };
    let settings = Settings { network, durable: options.is_durable, config, ..Settings::default() };
    let mut env = FaultEnv::new(Cluster::new(settings)?, options.nodes, rng, abilities);
    for slot in [options.nodes, LIGHT_SLOT] {
        env.cluster.options_mut(slot).is_embedded = options.has_embedded;
    }
    if let Some(plant) = options.plant.and_then(|plant| plant.to_possible_value()) {
        for slot in 1..=options.nodes {
            let environment = &mut env.cluster.options_mut(slot).environment;
            environment.insert(PLANT_VARIABLE.to_owned(), plant.get_name().to_owned());
        }
    }
    if options.has_light_nodes {
        env.add_light_nodes();
    }
    Ok(env)
}

/// Injects faults one at a time until `until`, and heals them all.
async fn inject_faults(
    run: &mut Run,
    nemeses: &mut [Nemesis],
    (gap_min, gap_max): (Duration, Duration),
    until: Instant,
) -> Outcome {
    loop {
        run.status.set("calm");
        let gap = run.env.rng.between(gap_min, gap_max);
        sleep(gap.min(until.saturating_duration_since(Instant::now()))).await;
        if Instant::now() >= until {
            return Ok(());
        }
        run.env.change_roles().await.map_err(|failure| failure.during("a change of roles"))?;
        let nemesis = &mut nemeses[0];
        if nemesis.family() == Family::None {
            continue;
        }
        if let Err(failure) = inject_one(run, nemesis).await {
            // Heal again, because the last phase needs every node. The first failure counts.
            drop(nemesis.heal(&mut run.env).await);
            return Err(failure);
        }
        nemeses.rotate_left(1);
    }
}

async fn inject_one(run: &mut Run, nemesis: &mut Nemesis) -> Outcome {
    let at = run.journal().now();
    // Record the fault in advance, because keys are checked while it is being injected.
    let family = nemesis.family().to_string();
    let outcome = FaultOutcome::Indeterminate;
    run.journal().record_global(Line::Fault {
        at,
        until: None,
        family,
        text: String::new(),
        outcome,
    });
    let fault = nemesis.install(&mut run.env).await;
    run.status.set(fault.to_string());
    record(run, at, false, &fault);
    let (min, max) = nemesis.family().duration_range();
    let duration = run.env.rng.between(min, max);
    let held = nemesis.hold(&mut run.env, duration).await;
    run.status.set(format!("healing: {fault}"));
    let healed = nemesis.heal(&mut run.env).await;
    record(run, at, true, &fault);
    held.and(healed).map_err(|failure| failure.during(fault))
}

fn record(run: &Run, at: u64, has_ended: bool, fault: &Fault) {
    let (outcome, text) = match &fault.status {
        FaultStatus::Installed(text) => (FaultOutcome::Installed, text),
        FaultStatus::Skipped(text) => (FaultOutcome::Skipped, text),
        FaultStatus::Indeterminate(text) => (FaultOutcome::Indeterminate, text),
    };
    let (family, text) = (fault.family.to_string(), format!("{}: {text}", fault.mode));
    let until = has_ended.then(|| run.journal().now());
    run.journal().record_global(Line::Fault { at, until, family, text, outcome });
}

/// Rejects a run in which a required fault or change of role never happened.
fn require_coverage(run: &mut Run, nemeses: &[Nemesis], options: &Options) {
    let Run { env, conclusion, .. } = run;
    for nemesis in nemeses {
        let family = nemesis.family();
        let has_one = env.modes.counts().any(|(of, _, count)| of == family && count.installed > 0);
        let is_tried = env.modes.counts().any(|(of, ..)| of == family);
        if !is_tried && nemeses.len() > 1 && env.modes.counts().next().is_some() {
            conclusion.left_out.push(format!("{family}: the run ended before its turn"));
        } else if !(options.is_brief && has_one) {
            let missing = env.modes.missing(&nemesis.required(options.nodes));
            let reasons = missing.iter().map(|mode| format!("never installed: {family}, {mode}"));
            conclusion.reasons.extend(reasons);
        }
    }
    // A mix skips the families that this machine cannot inject.
    if nemeses.iter().any(|it| it.family() == Family::Mixed) {
        let reason = |family| Some(format!("{family}: {}", env.abilities.missing(family)?));
        conclusion.left_out.extend(Family::ALL.into_iter().filter_map(reason));
    }
    if options.has_light_nodes {
        conclusion.remarks.push(format!("figure: seen between faults: {}", env.roles));
        let missing = env.roles.missing(options.is_brief);
        conclusion.reasons.extend(missing.map(|what| format!("never seen: {what}")));
    }
}
