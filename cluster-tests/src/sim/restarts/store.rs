//! The simulated store of a fleet, its faults, and the checks of its lease.
//!
//! The checks use only what an operator sees: the cluster's epoch and the reported problems.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::Node;
use quorate::ids::NodeId;
use quorate_disk::object_store::{Bucket, Fault, Memory};

use super::checker::Checker;
use super::clients::Work;
use super::machines::{Fleet, SLOTS};
use super::steps::POLL_INTERVAL;
use crate::harness::failure::{Outcome, ensure};
use crate::sim::host::EPOCH;
use crate::sim::invariants::EPOCHS_PER_TENURE;

const DAY_MILLIS: u64 = 86_400_000;

/// A step of a plan with a store. Times are in seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StoreStep {
    /// Makes the requests of these machines go wrong.
    Break(Vec<usize>, Fault),
    Mend,
    /// Lets a fifth of all requests fail or hang from now on, also after [`Self::Mend`].
    Flaky,
    DamageHead,
    /// Damages the newest object under `data/`.
    DamageData,
    /// Removes the objects whose names begin like this.
    Erase(&'static str),
    /// Remembers all objects.
    SaveImage,
    /// Puts the store back to the remembered objects.
    RollBack,
    /// Renames an object.
    Rename(&'static str, &'static str),
    /// Removes running machines from the DNS name.
    Unlist(Vec<usize>),
    /// Adds the store to the URL of the processes that start from now on, or removes it.
    Configure(bool),
    /// Sets the secrets of the processes that start from now on, one for each byte.
    Secrets(Vec<u8>),
    /// Requires that a node serves within this time.
    ServesWithin(u64),
    /// Requires that all nodes outside the cut serve promptly for this long.
    KeepsServing(u64),
    /// Requires that no node serves for this long.
    Waits(u64),
    /// Requires that a node reports a problem with these words.
    Reports(&'static str),
    /// Waits until one does.
    AwaitsReport(&'static str),
    /// From now on, a take may lose only writes that are later than this long ago.
    LosesAtMost(u64),
    /// From now on, no take may report a loss. Without a store, no lost folder excuses one.
    LosesNothing,
    Recover,
}

/// One store, with a handle for each machine.
#[derive(Debug)]
pub(super) struct Store {
    handles: Vec<Arc<Memory>>,
    pub(super) secrets: Vec<u8>,
    is_flaky: bool,
    image: BTreeMap<String, Bytes>,
}

impl Store {
    pub(super) fn new(machines: usize) -> Self {
        let memory = Memory::default();
        let handles = (0..machines).map(|_| memory.handle()).collect();
        Self { handles, secrets: vec![7], is_flaky: false, image: BTreeMap::new() }
    }

    /// Ends all faults but flakiness, whose choices follow from `time`.
    fn mend(&self, time: Duration) {
        for (machine, handle) in (0..).zip(&self.handles) {
            let seed = u64::from(time.subsec_millis()) << 32 | time.as_secs() << 8 | machine;
            handle.set_fault(self.is_flaky.then_some(Fault::Flaky(seed)));
        }
    }

    pub(super) fn bucket(&self, machine: usize) -> Bucket {
        Bucket::new(self.handles[machine].clone())
    }
}

/// The checker's record of the takes of the lease.
#[derive(Debug, Default)]
pub(super) struct Takes {
    pub(super) has_store: bool,
    pub(super) was_cut: bool,
    pub(super) now: Duration,
    /// The latest tenure that has answered a read.
    pub(super) tenure: u64,
    /// For each report, the time in which writes may be lost.
    reports: BTreeMap<(NodeId, String), RangeInclusive<Duration>>,
    /// No new report may name an earlier time.
    complete_up_to: Duration,
}

impl Takes {
    pub(super) fn forbids_loss(&self) -> bool {
        self.complete_up_to == Duration::MAX
    }

    pub(super) fn may_have_lost(&self, time: Duration) -> bool {
        self.reports.values().any(|lost| lost.contains(&time))
    }
}

impl Checker {
    /// Checks a read at `node` that began after the tenure `latest` had answered one.
    pub(super) fn check_tenure(&mut self, latest: u64, node: &Node) {
        let epoch = if self.takes.has_store { node.status().cluster.epoch } else { 0 };
        let tenure = epoch / EPOCHS_PER_TENURE;
        if epoch > 0 && tenure < latest {
            self.report(format!("two sides serve: tenure {tenure} answers after tenure {latest}"));
        }
        self.takes.tenure = self.takes.tenure.max(tenure);
    }
}

/// Reads the time in a report of a take, as the time since the start of the plan.
pub(in crate::sim) fn reported_time(problem: &str) -> Option<Duration> {
    let (_, date) = problem.split_once("which is complete up to ")?;
    let (time, _) = date.split_once('T')?.1.split_once('Z')?;
    let parts = time.split([':', '.']).zip([3_600_000, 60_000, 1_000, 1]);
    let millis =
        parts.map(|(part, unit)| Some(part.parse::<u64>().ok()? * unit)).sum::<Option<u64>>()?;
    Some(Duration::from_millis((millis + DAY_MILLIS - EPOCH % DAY_MILLIS) % DAY_MILLIS))
}

impl Fleet {
    fn problems(&self) -> Vec<(NodeId, String)> {
        let all = self.hosts.values().filter_map(|it| it.status());
        all.flat_map(|it| std::iter::repeat(it.node.id).zip(it.problems)).collect()
    }

    /// Passes the nodes' reports of possible losses to the checker.
    pub(super) fn collect_takes(&self) {
        let mut checker = self.checker.lock();
        if !checker.takes.has_store {
            return;
        }
        for report in self.problems() {
            if let Some(time) = reported_time(&report.1)
                && !checker.takes.reports.contains_key(&report)
            {
                if time < checker.takes.complete_up_to {
                    checker.report(format!("a take goes back to {time:?}: {}", report.1));
                }
                checker.takes.reports.insert(report, time..=self.now);
            }
        }
    }

    pub(super) fn perform_store_step(&mut self, step: &StoreStep) -> Outcome {
        let handles = &self.store.handles;
        match step {
            StoreStep::Break(machines, fault) => {
                machines.iter().for_each(|it| handles[*it].set_fault(Some(*fault)))
            }
            StoreStep::Mend => self.store.mend(self.now),
            StoreStep::Flaky => {
                self.store.is_flaky = true;
                self.store.mend(self.now);
            }
            StoreStep::DamageData => {
                let name = handles[0].image().into_keys().rfind(|it| it.starts_with("data/"));
                ensure(name.is_some_and(|it| handles[0].damage(&it)), || "no data".to_owned())?;
            }
            StoreStep::Erase(prefix) => {
                let mut image = handles[0].image();
                image.retain(|name, _| !name.starts_with(prefix));
                handles[0].set_image(image);
            }
            StoreStep::SaveImage => self.store.image = handles[0].image(),
            StoreStep::RollBack => handles[0].set_image(self.store.image.clone()),
            StoreStep::DamageHead => ensure(handles[0].damage("head"), || "no head".to_owned())?,
            StoreStep::Rename(from, to) => {
                ensure(handles[0].rename(from, to), || format!("no {from}"))?
            }
            StoreStep::Unlist(machines) => {
                self.present.send_modify(|all| all.retain(|it| !machines.contains(it)))
            }
            StoreStep::Configure(has_store) => self.plan.has_store = *has_store,
            StoreStep::Secrets(secrets) => self.store.secrets.clone_from(secrets),
            StoreStep::ServesWithin(seconds) | StoreStep::Waits(seconds) => {
                let serves = self.serves_within(Duration::from_secs(*seconds))?;
                let should = matches!(step, StoreStep::ServesWithin(_));
                ensure(serves == should, || format!("serves is {serves}: {}", self.describe()))?;
            }
            StoreStep::KeepsServing(seconds) => self.keep_serving(Duration::from_secs(*seconds))?,
            StoreStep::Reports(words) => self.await_report(words, Duration::ZERO)?,
            StoreStep::AwaitsReport(words) => self.await_report(words, Duration::from_secs(60))?,
            StoreStep::LosesAtMost(seconds) => {
                self.checker.lock().takes.complete_up_to =
                    self.now.saturating_sub(Duration::from_secs(*seconds))
            }
            StoreStep::LosesNothing => self.checker.lock().takes.complete_up_to = Duration::MAX,
            StoreStep::Recover => {
                let is_done = self.recover()?;
                ensure(is_done, || format!("no recovery: {}", self.describe()))?;
            }
        }
        Ok(())
    }

    fn await_report(&mut self, words: &str, time: Duration) -> Outcome {
        let end = self.now + time;
        while !self.problems().iter().any(|it| it.1.contains(words)) {
            ensure(self.now < end, || format!("the problems are {:?}", self.problems()))?;
            self.wait(POLL_INTERVAL)?;
        }
        Ok(())
    }

    fn serves_within(&mut self, time: Duration) -> Outcome<bool> {
        let end = self.now + time;
        while self.now < end {
            if self.run_clients(Work::Write, Work::Write)? > 0 {
                return Ok(true);
            }
            self.wait(POLL_INTERVAL)?;
        }
        Ok(false)
    }

    fn keep_serving(&mut self, time: Duration) -> Outcome {
        let end = self.now + time;
        while self.now < end {
            let start = self.now;
            let wanted = self.running().filter(|it| !self.cut_off.contains(&(it / SLOTS))).count();
            let served = self.run_clients(Work::Write, Work::Read)?;
            let took = self.now - start;
            ensure(served == wanted && took <= 2 * POLL_INTERVAL, || {
                format!("{served} of {wanted} nodes serve, in {took:?}: {}", self.describe())
            })?;
            self.wait((time / 100).max(2 * POLL_INTERVAL))?;
        }
        Ok(())
    }
}
