//! The runs that `sim` starts, the fresh ones of a search, and the list of those that have failed.

use std::ffi::OsString;
use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::PathBuf;

use super::{platform, restarts};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::rng::Rng;

const FAILED_LIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/sim/failed.txt");
/// The proof has lower seeds, so a search draws from here up.
const FRESH_SEED_MIN: u64 = 10_000;

/// One run, in a process of its own. It is displayed as the arguments of `sim replay`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Job {
    Seed { seed: u64, seconds: u64, is_fleet: bool, is_light: bool },
    Scenario(PathBuf),
    Plan { name: String, is_light: bool },
}

impl Job {
    pub(super) fn arguments(&self) -> Vec<OsString> {
        match self {
            Self::Seed { seed, seconds, is_fleet, is_light } => {
                let (seed, seconds) = (seed.to_string(), seconds.to_string());
                let words = ["--seed", &seed, "--seconds", &seconds].into_iter();
                let words = words.chain(is_fleet.then_some("--fleet"));
                words.chain(is_light.then_some("--light")).map(OsString::from).collect()
            }
            Self::Scenario(file) => vec!["--scenario".into(), file.into()],
            Self::Plan { name, is_light } => {
                let words = ["--plan", name].into_iter();
                words.chain(is_light.then_some("--light")).map(OsString::from).collect()
            }
        }
    }

    /// Parses a displayed seed or plan.
    fn parse(line: &str) -> Option<Self> {
        let words: Vec<_> = line.split_whitespace().collect();
        let is_light = words.last() == Some(&"--light");
        match words[..words.len() - usize::from(is_light)] {
            ["--plan", name] => Some(Self::Plan { name: name.to_owned(), is_light }),
            ["--seed", seed, "--seconds", seconds]
            | ["--seed", seed, "--seconds", seconds, "--fleet"] => Some(Self::Seed {
                seed: seed.parse().ok()?,
                seconds: seconds.parse().ok()?,
                is_fleet: words.contains(&"--fleet"),
                is_light,
            }),
            _ => None,
        }
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arguments = self.arguments();
        let texts: Vec<_> = arguments.iter().map(|argument| argument.to_string_lossy()).collect();
        f.write_str(&texts.join(" "))
    }
}

/// Returns endless runs with random seeds. Each kind has about the share that it has in the proof.
pub(super) fn fresh() -> impl Iterator<Item = Job> {
    let mut rng = Rng::new(None);
    let orders = restarts::order_count();
    std::iter::repeat_with(move || {
        let seed = FRESH_SEED_MIN + rng.next() % 1_000_000_000;
        let world = |seconds, is_fleet, is_light| Job::Seed { seed, seconds, is_fleet, is_light };
        let plan = |name| Job::Plan { name, is_light: false };
        match rng.below(129) {
            0..12 => world(30, false, false),
            12..34 => world(30, false, true),
            34..40 => world(60, true, false),
            40..43 => world(20, true, true),
            43..58 => plan(format!("order-{}", seed % orders)),
            58..81 => plan(format!("seed-{seed}")),
            81..84 => plan(format!("deploys-{seed}")),
            84..99 => plan(format!("store-{seed}")),
            99 => plan(format!("overload-{seed}")),
            100..104 => plan(format!("drains-{seed}")),
            _ if seed.is_multiple_of(4) => plan(platform::Family::Starts.plan_name(seed)),
            _ => plan(platform::Family::Usual.plan_name(seed)),
        }
    })
}

/// Returns the runs that have ever failed, the latest first.
pub(super) fn read_failed() -> Outcome<Vec<Job>> {
    let text = fs::read_to_string(FAILED_LIST)?;
    let lines = text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
    let parse = |line| {
        Job::parse(line).ok_or_else(|| Failure::new(format!("{FAILED_LIST}: cannot read `{line}`")))
    };
    lines.rev().map(parse).collect()
}

/// Adds a run to those that have failed, unless it is among them.
pub(super) fn add_failed(job: &Job) -> Outcome {
    if !read_failed()?.contains(job) {
        let mut list = OpenOptions::new().append(true).open(FAILED_LIST)?;
        list.write_all(format!("{job}\n").as_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_run_of_a_search_can_be_read_back() {
        for job in fresh().take(1_000) {
            assert_eq!(Job::parse(&job.to_string()), Some(job));
        }
        for wrong in ["", "--light", "--seed 1", "--seed x --seconds 3", "--plan a b"] {
            assert_eq!(Job::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn the_list_of_failed_runs_parses() {
        assert!(read_failed().unwrap().len() > 40);
    }
}
