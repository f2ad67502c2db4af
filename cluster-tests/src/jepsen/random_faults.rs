//! The course of a `jepsen` run: random faults, one after the other, until its time is over.

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::conclusion::Report;
use super::load::LoadConfig;
use super::nemesis::{Abilities, Family, Fault, FaultEnv, FaultStatus, LIGHT_SLOT, Nemesis};
use super::run::{Run, SETTLE_DEADLINE, Setup};
use super::verdict::RunStatus;
use super::{audit, samples};
use crate::check::history::{FaultOutcome, Line};
use crate::harness::failure::Outcome;
use crate::harness::network::Network;
use crate::harness::process::{Group, Settings};
use crate::harness::rng::Rng;

/// Range of the pause between two faults.
const FAULT_GAP: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(5));
/// Each namespace counts as its own host. Snapshots are frequent, so that faults hit them.
const CONFIG: &str = "[cluster]\nvoters_target = {nodes}\n\n[consensus]\nsnapshot_log_bytes = \"256 KiB\"\n\n\
     [node]\nhost = \"host-{slot}\"\n";

#[derive(Debug, Clone)]
pub(super) struct Options {
    pub(super) family: Family,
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
    if let Some(reason) = abilities.missing(options.family) {
        let lines = vec![format!("left out: {}: {reason}", options.family)];
        return Ok(Report { end: RunStatus::Skipped, lines });
    }
    let mut rng = Rng::new(options.rng_seed);
    let mut env = environment(options, network, rng.fork(), abilities)?;
    let mut nemesis = Nemesis::new(options.family);
    nemesis.prepare(&mut env).await?;
    let setup = Setup {
        name: options.family.to_string(),
        voters: options.nodes,
        load: options.load.clone(),
        rng_seed: rng.rng_seed(),
        out: options.out.clone(),
        shows_progress: true,
    };
    let mut run = Run::start(setup, env).await?;
    let injected = inject_faults(&mut run, &mut nemesis, Instant::now() + options.time).await;
    run.require("the nemesis", injected);
    let settled = run.cluster().settle(options.nodes, SETTLE_DEADLINE).await;
    run.require("the last phase", settled);
    run.env.observe_roles().await;
    let (figures, leaks) = samples::check_growth(&run.wind_down().await);
    run.conclusion.remarks.extend(figures);
    if options.is_soak {
        run.conclusion.reasons.extend(leaks);
    }
    if options.audits_logs {
        let keys = run.journal().live_keys();
        let audited = audit::logs(run.cluster(), &keys).await;
        run.require("the audit of the logs", audited);
    }
    require_coverage(&mut run, &nemesis, options);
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
    let mut env = FaultEnv::new(Group::new(settings)?, options.nodes, rng, abilities);
    for slot in [options.nodes, LIGHT_SLOT] {
        env.group.options_mut(slot).is_embedded = options.has_embedded;
    }
    if options.has_light_nodes {
        env.add_light_nodes();
    }
    Ok(env)
}

/// Injects faults one at a time until `until`, and heals them all.
async fn inject_faults(run: &mut Run, nemesis: &mut Nemesis, until: Instant) -> Outcome {
    loop {
        run.status.set("calm");
        let gap = run.env.rng.between(FAULT_GAP.0, FAULT_GAP.1);
        sleep(gap.min(until.saturating_duration_since(Instant::now()))).await;
        if Instant::now() >= until {
            return Ok(());
        }
        run.env.change_roles().await.map_err(|failure| failure.during("a change of roles"))?;
        if nemesis.family() == Family::None {
            continue;
        }
        if let Err(failure) = inject_one(run, nemesis).await {
            // Heal again, because the last phase needs every node. The first failure counts.
            drop(nemesis.heal(&mut run.env).await);
            return Err(failure);
        }
    }
}

async fn inject_one(run: &mut Run, nemesis: &mut Nemesis) -> Outcome {
    let at = run.journal().now();
    // Record the fault in advance, because keys are checked while it is being injected.
    let pending = Fault::indeterminate(nemesis.family(), "on its way", "");
    record(run, at, false, &pending);
    let fault = nemesis.install(&mut run.env).await;
    run.status.set(fault.to_string());
    record(run, at, false, &fault);
    record(run, at, true, &pending);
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
        FaultStatus::Installed(text) => (FaultOutcome::Installed, text.clone()),
        FaultStatus::Skipped(text) => (FaultOutcome::Skipped, text.clone()),
        FaultStatus::Indeterminate(text) => (FaultOutcome::Indeterminate, text.clone()),
    };
    let family = format!("{}, {}", fault.family, fault.mode);
    let until = has_ended.then(|| run.journal().now());
    run.journal().record_global(Line::Fault { at, until, family, text, outcome });
}

/// Rejects a run in which a required fault or change of role never happened.
fn require_coverage(run: &mut Run, nemesis: &Nemesis, options: &Options) {
    let Run { env, conclusion, .. } = run;
    let required = nemesis.required(options.nodes);
    let missing = env.modes.missing(&required);
    if !options.is_brief || missing.len() == required.len() {
        conclusion.reasons.extend(missing.iter().map(|mode| format!("never installed: {mode}")));
    }
    if options.has_light_nodes {
        conclusion.remarks.push(format!("figure: seen between faults: {}", env.roles));
        let missing = env.roles.missing(options.is_brief);
        conclusion.reasons.extend(missing.map(|what| format!("never seen: {what}")));
    }
}
