//! Full disks, and what the checker learns from the nodes' folders and problems.

use std::fs;
use std::time::Duration;

use quorate::ids::NodeId;

use super::excuses::{self, Excuse};
use super::machines::{Fleet, SLOTS};
use super::plan::{Plan, Step};
use crate::harness::rng::Rng;
use crate::sim::node_log;
use crate::sim::setup::odds;

/// How long a journal may lag after its disk has room again.
const RESUME_TIME: Duration = Duration::from_secs(3);
/// The words by which a node reports that missing journals have set the fleet back. The report of
/// a lost folder does not count, because it says nothing about a full disk.
const ROLLBACK_REPORTS: [&str; 2] = ["incomplete copy", "has begun empty"];

/// Returns the plans with their names.
pub(super) fn named() -> [(&'static str, Plan); 4] {
    use Step::{FillDisks, FreeDisks, Kill, KillProcess, Settle, Wait, Write};

    let one = || Plan { two_process: vec![0], ..Plan::new(1) }.form(1);
    let all = || vec![0, 1, 2];
    let three = || Plan::new(3).form(3);
    let brief = |machines| [FillDisks(machines), Write, Wait(3_000), FreeDisks, Wait(4_000)];
    [
        ("brief-full-disk", one().then(brief(vec![0])).then([Kill(vec![0])]).start(&[0])),
        ("brief-full-disks", three().then(brief(all())).then([Kill(all())]).start(&all())),
        (
            "killed-on-full-disks",
            three().then([FillDisks(all())]).then([Kill(all()), FreeDisks]).start(&all()),
        ),
        (
            "one-of-two-killed-on-a-full-disk",
            one().then([FillDisks(vec![0])]).then([KillProcess(0, 0), Settle]).then([FreeDisks]),
        ),
    ]
}

impl Plan {
    /// Fills the disks of some machines for a few steps after the fleet has formed. They have room
    /// again before the next start, because no process starts on a full disk.
    pub(super) fn with_full_disks(mut self, rng: &mut Rng) -> Self {
        let formed = self.steps.iter().position(|step| *step == Step::Write).unwrap_or(0);
        let from = formed + rng.below(self.steps.len() - formed);
        let starts =
            |step: &Step| matches!(step, Step::Start(_) | Step::StartWithout(..) | Step::Role(_));
        let room = self.steps[from..].iter().take_while(|step| !starts(step)).count();
        let to = from + if odds(rng, 50) { room } else { rng.below(room + 1) };
        let is_all = odds(rng, 50);
        let machines = (0..self.machines).filter(|_| is_all || odds(rng, 50)).collect();
        let pause = rng.pick(&[0, 1_000, 4_000]).unwrap_or(0);
        self.steps.splice(to..to, [Step::FreeDisks, Step::Wait(pause), Step::Write]);
        self.steps.splice(from..from, [Step::FillDisks(machines), Step::Write]);
        self
    }
}

impl Fleet {
    pub(super) fn fill_disks(&mut self, machines: &[usize]) {
        self.full_disks.extend(machines.iter().map(|machine| (*machine, None)));
        self.checker.lock().full_disks.extend(machines);
    }

    pub(super) fn free_disks(&mut self) {
        for freed_at in self.full_disks.values_mut() {
            freed_at.get_or_insert(self.now);
        }
    }

    /// Returns `true` if the disk of `machine` is full, or was too recently for its journals.
    pub(super) fn may_lack_journal(&self, machine: usize) -> bool {
        let freed_at = self.full_disks.get(&machine);
        freed_at.is_some_and(|it| it.is_none_or(|at| self.now < at + RESUME_TIME))
    }

    /// Records that `node` has ended, perhaps before it could write down who holds the votes. Once
    /// half of its `voters` have, nothing shows that the machines which are gone have no newer
    /// state, so the fleet must wait for them.
    pub(super) fn lose_unrecorded_leaves(
        &mut self,
        machine: usize,
        node: NodeId,
        voters: &[NodeId],
    ) {
        if !self.may_lack_journal(machine) || self.left_cleanly.contains(&machine) {
            return;
        }
        self.ended_on_full_disks.insert(node);
        let unrecorded = voters.iter().filter(|it| self.ended_on_full_disks.contains(it)).count();
        if unrecorded == 0 || 2 * unrecorded < voters.len() {
            return;
        }
        let stale_url = excuses::for_stale_url(self.plan.uses_dns, self.any_removed, true);
        self.may_wait = self.may_wait.or(stale_url);
        self.forget_unrecorded_leaves();
    }

    /// Lets the fleet wait for the machines whose leave no disk may show.
    pub(super) fn forget_unrecorded_leaves(&mut self) {
        for leaver in std::mem::take(&mut self.unrecorded_leaves) {
            self.left_cleanly.remove(&leaver);
            if !self.present.borrow().contains(&leaver) {
                self.may_wait.get_or_insert(Excuse::MachineNeverReturns);
            }
        }
    }

    /// Gives the log and the disk to `process`, which runs next.
    pub(super) fn switch_to(&self, process: usize) {
        node_log::set_current_host(self.now, process);
        seeded::set_disk_full(self.full_disks.get(&(process / SLOTS)) == Some(&None));
    }

    /// Tells the checker which disks are full, and whether a node reports a rollback.
    pub(super) fn watch_disks(&self) {
        if self.full_disks.is_empty() {
            return;
        }
        let mut checker = self.checker.lock();
        checker.full_disks.retain(|it| self.may_lack_journal(*it));
        let mut problems =
            self.hosts.values().filter_map(|it| it.status()).flat_map(|it| it.problems);
        checker.is_rollback_reported = checker.is_rollback_reported
            || problems.any(|it| ROLLBACK_REPORTS.iter().any(|words| it.contains(words)));
    }

    /// Passes the files in which merges have saved their conflicts to the checker.
    pub(super) fn collect_conflicts(&self) {
        let mut checker = self.checker.lock();
        if !checker.writes.iter().any(|it| it.round.is_isolated) {
            return;
        }
        let clusters = (0..self.plan.machines).flat_map(|it| self.cluster_folders(it));
        for file in clusters.flat_map(fs::read_dir).flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            if name.starts_with("split-")
                && let Ok(bytes) = fs::read(file.path())
            {
                checker.conflict_files.insert(name, String::from_utf8_lossy(&bytes).into_owned());
            }
        }
    }
}
