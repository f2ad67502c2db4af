//! Named runs that reproduce a bug once found by a seed or seen in another system.
//!
//! A scenario file fully determines its run: a seed, overrides of the setup, and timed faults.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::autoscaler::Plan;
use super::fault::{Kind, Target};
use super::levels::Upgrade;
use super::setup::{Setup, Workload};
use crate::harness::failure::{Failure, Outcome};

/// A scheduled fault.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Step {
    /// Start time, in virtual seconds.
    pub at: f64,
    /// Duration, in virtual seconds.
    #[serde(rename = "for")]
    pub length: f64,
    /// The fault to inject.
    pub fault: Kind,
    /// The nodes to hit.
    pub target: Target,
}

/// A scenario file. Unset values are derived from the seed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Scenario {
    /// A one-sentence description.
    pub name: String,
    /// The bug that the scenario reproduces.
    pub showed: String,
    /// The seed for all unset values.
    pub seed: u64,
    /// Duration, in virtual seconds.
    pub seconds: u64,
    /// Whether there are two processes on one machine, in memory.
    #[serde(default)]
    pub is_pair: bool,
    /// Whether the pair uses a rendezvous folder with journals.
    #[serde(default)]
    pub has_journals: bool,
    /// Initial number of nodes.
    pub nodes: Option<usize>,
    /// Number of spare machines.
    pub spares: Option<usize>,
    /// Whether nodes have disks.
    pub is_durable: Option<bool>,
    /// Whether all run on one machine.
    pub is_one_machine: Option<bool>,
    /// Whether leaders serve reads on a lease. Defaults to `true`.
    pub has_leader_lease: Option<bool>,
    /// Target number of voters.
    pub voters_target: Option<u16>,
    /// The size of a log at which a snapshot is taken, in bytes.
    pub snapshot_log_bytes: Option<u64>,
    /// The client workloads.
    pub workloads: Option<Vec<Workload>>,
    /// Operations per second.
    pub rate: Option<u64>,
    /// Whether the first processes are old, and how they are replaced.
    pub upgrade: Option<Upgrade>,
    /// The fleet plan, if the nodes run under an autoscaler.
    pub fleet: Option<Plan>,
    /// The kinds of random faults.
    pub faults: Option<Vec<Kind>>,
    /// The scheduled faults.
    #[serde(default)]
    pub steps: Vec<Step>,
}

impl Scenario {
    /// Reads a file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or parsed.
    pub fn read(path: &Path) -> Outcome<Self> {
        let text = std::fs::read_to_string(path)?;
        let parse_failure = |error: toml::de::Error| Failure::new(error.to_string());
        toml::from_str(&text).map_err(|error| parse_failure(error).during(path.display()))
    }

    /// Returns the seed's setup with this scenario's overrides applied.
    #[must_use]
    pub fn setup(&self) -> Setup {
        let mut setup = Setup::from_seed(self.seed, Duration::from_secs(self.seconds));
        if self.is_pair {
            setup = Setup { has_journals: self.has_journals, ..setup.into_pair() };
        }
        if self.fleet.is_some() {
            setup = setup.into_fleet(self.fleet);
        }
        let Self { nodes, spares, is_durable, voters_target, snapshot_log_bytes, rate, .. } = self;
        setup.nodes = nodes.unwrap_or(setup.nodes);
        setup.spares = spares.unwrap_or(setup.spares);
        setup.is_durable = is_durable.unwrap_or(setup.is_durable);
        setup.is_one_machine = self.is_one_machine.unwrap_or(setup.is_one_machine);
        setup.has_leader_lease = self.has_leader_lease.unwrap_or(true);
        setup.voters_target = voters_target.unwrap_or(setup.voters_target);
        setup.snapshot_log_bytes = snapshot_log_bytes.unwrap_or(setup.snapshot_log_bytes);
        setup.rate = rate.unwrap_or(setup.rate);
        if let Some(workloads) = &self.workloads {
            setup.workloads.clone_from(workloads);
        }
        // These features would change the run that the scenario is meant to reproduce.
        (setup.has_jobs, setup.has_rushes, setup.upgrade) = (false, false, self.upgrade);
        (setup.has_newer_commands, setup.eviction) = (false, None);
        setup.has_followers = false;
        setup.faults.retain(|kind| Kind::ALL.contains(kind) || self.fleet.is_some());
        if let Some(faults) = &self.faults {
            setup.faults.clone_from(faults);
        }
        setup
    }
}

/// The folder with all scenarios.
#[must_use]
pub fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("sim/scenarios")
}

/// Returns the paths of all scenario files, sorted.
///
/// # Errors
/// Fails if the folder cannot be read.
pub fn files() -> Outcome<Vec<PathBuf>> {
    let entries = std::fs::read_dir(folder())?;
    let mut files: Vec<PathBuf> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    files.retain(|path| path.extension().is_some_and(|end| end == "toml"));
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_parses_and_applies_its_overrides() {
        let files = files().expect("a folder");
        assert!(!files.is_empty());
        for file in files {
            let scenario = Scenario::read(&file).expect("a scenario");
            let setup = scenario.setup();
            assert!(scenario.nodes.is_none_or(|nodes| nodes == setup.nodes), "{}", file.display());
            assert!(scenario.steps.iter().all(|step| step.at < scenario.seconds as f64));
        }
    }
}
