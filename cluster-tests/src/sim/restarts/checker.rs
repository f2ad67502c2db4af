//! Compares what clients read with what was acknowledged before.
//!
//! Every item but the counter and the setting is created once, so a read shows which writes a node
//! has. Invariant: a write without an answer may take effect at any later time, or never.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::excuses::{self, Excuse};
use super::machines::SLOTS;
use super::store::Takes;

/// How much a power cut may cost.
pub(super) const SYNC_TIME: Duration = Duration::from_secs(1);

/// A part of the state. The number is that of the round that wrote it, except for the counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    /// A key that is never deleted.
    Key(u64),
    /// A key that a later round deletes.
    Token(u64),
    /// A value of the counter.
    Counter(u64),
    User(u64),
    Function(u64),
    Setting(u64),
    Claim(u64),
}

/// Where a copy of a write is known to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    /// The folders of the machine of a voter.
    Machine(usize),
    /// The memory of a process without a vote, or with a full disk.
    Process(usize),
}

/// One read at one node, and the writes that follow it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    /// Start time on the checker's logical clock; unique per round.
    pub(super) number: u64,
    pub(super) machine: usize,
    process: usize,
    /// `None` for a light node.
    pub(super) holder: Option<Holder>,
    /// Whether the node served under [`Excuse::EmptyMachineAlone`].
    pub(super) is_isolated: bool,
}

/// The voters that a node knew of.
#[derive(Clone, Debug, Default)]
pub(super) struct Voters {
    pub(super) count: usize,
    /// The processes among them that have run and held a copy ever since.
    pub(super) running: BTreeSet<usize>,
}

/// An acknowledged write.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) item: Item,
    pub(super) round: Round,
    /// The known copies, each with the time at which it was first seen.
    pub(super) copies: BTreeMap<Holder, Duration>,
    pub(super) voters: Voters,
    /// Whether any folder was lost since the write, other than that of a pod that left in order.
    pub(super) any_folder_lost: bool,
    /// Whether a voter's disk was full when the write was acknowledged.
    pub(super) was_disk_full: bool,
    /// Whether a machine lost its power within a second of the write.
    pub(super) was_power_cut: bool,
    pub(super) is_delete: bool,
    pub(super) time: Duration,
    acknowledged: u64,
}

/// Tracks acknowledged writes and their copies, and checks reads against them.
#[derive(Debug, Default)]
pub(super) struct Checker {
    /// The machines that have served the fleet's state since their folders were empty.
    pub(super) established: BTreeSet<usize>,
    /// Empty machines to which every listed address has answered that it is empty too.
    pub(super) alone: BTreeSet<usize>,
    /// The items for which a delete was sent.
    pub(super) delete_sent: BTreeSet<Item>,
    pub(super) writes: Vec<Write>,
    /// Keys that had not been carried over yet at the last read.
    pub(super) uncarried: Vec<Item>,
    /// The voters of the node of each process, when its last client began.
    pub(super) voters: BTreeMap<usize, Voters>,
    /// The machines whose journals may lack entries because of a full disk.
    pub(super) full_disks: BTreeSet<usize>,
    /// Whether a node has reported that the fleet may have gone back to an older state.
    pub(super) is_rollback_reported: bool,
    /// The names and contents of the files in which merges have saved conflicts.
    pub(super) conflict_files: BTreeMap<String, String>,
    pub(super) excused: BTreeSet<Excuse>,
    pub(super) finding: Option<String>,
    pub(super) takes: Takes,
    clock: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct SharedChecker(Arc<Mutex<Checker>>);

impl SharedChecker {
    pub(super) fn lock(&self) -> MutexGuard<'_, Checker> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Item {
    /// Returns `true` if every read covers this item. Only the last read covers the others.
    pub(super) const fn is_key(self) -> bool {
        matches!(self, Self::Key(_) | Self::Token(_) | Self::Counter(_))
    }
}

impl Checker {
    /// Records a finding, unless there is one already.
    pub(super) fn report(&mut self, text: String) {
        self.finding.get_or_insert(text);
    }

    /// Begins a round.
    pub(super) const fn begin(&mut self, process: usize, holder: Option<Holder>) -> Round {
        self.clock += 1;
        Round { number: self.clock, machine: process / SLOTS, process, holder, is_isolated: false }
    }

    /// Returns where the node of `round` keeps a write now. Its disk may have filled meanwhile.
    fn holder_of(&self, round: Round) -> Option<Holder> {
        let is_full = self.full_disks.contains(&round.machine);
        round.holder.map(|it| if is_full { Holder::Process(round.process) } else { it })
    }

    /// Records an acknowledged write.
    pub(super) fn acknowledge(&mut self, round: Round, item: Item, is_delete: bool) {
        if matches!(item, Item::Counter(_)) && !round.is_isolated {
            let earlier = self.writes.iter().rfind(|it| it.item == item && !it.round.is_isolated);
            match earlier.map(|it| excuses::for_loss(self, it)) {
                Some(None) => {
                    self.report(format!("machine {} gives {item:?} again", round.machine))
                }
                excuse => self.excused.extend(excuse.flatten()),
            }
        }
        let copies = BTreeMap::from_iter(self.holder_of(round).map(|it| (it, self.takes.now)));
        let voters = self.voters.get(&round.process).cloned().unwrap_or_default();
        let was_disk_full = voters.running.iter().any(|it| self.full_disks.contains(&(it / SLOTS)));
        self.writes.push(Write {
            item,
            round,
            copies,
            voters,
            any_folder_lost: false,
            was_disk_full,
            was_power_cut: false,
            is_delete,
            time: self.takes.now,
            acknowledged: self.clock,
        });
    }

    /// Records that a process has ended, or that a machine has lost its folders.
    pub(super) fn destroy(&mut self, holder: Holder) {
        for write in &mut self.writes {
            write.copies.remove(&holder);
        }
        match holder {
            Holder::Machine(machine) => {
                self.established.remove(&machine);
                self.alone.remove(&machine);
            }
            Holder::Process(process) => {
                let of_writes = self.writes.iter_mut().map(|it| &mut it.voters);
                for voters in of_writes.chain(self.voters.values_mut()) {
                    voters.running.remove(&process);
                }
            }
        }
    }

    /// Records that `machine` has lost its power, and with it the copies that were not synced yet.
    pub(super) fn lose_last_second(&mut self, machine: usize) {
        let is_recent = |time: Duration| self.takes.now < time + SYNC_TIME;
        for write in &mut self.writes {
            write.copies.retain(|it, since| *it != Holder::Machine(machine) || !is_recent(*since));
            write.was_power_cut |= is_recent(write.time);
        }
    }

    /// Records that a folder is gone whose processes had no chance to hand over.
    pub(super) fn record_lost_folder(&mut self) {
        self.writes.iter_mut().for_each(|write| write.any_folder_lost = true);
    }

    /// Checks the read of a round. It covers only keys, unless it `is_last`.
    pub(super) fn read(&mut self, round: &mut Round, seen: &BTreeSet<Item>, is_last: bool) {
        let is_visible = |write: &Write| seen.contains(&Item::Key(write.round.number));
        let is_empty = !self.writes.iter().any(|it| !it.round.is_isolated && is_visible(it));
        if is_empty
            && !is_last
            && let Some(excuse) = excuses::for_empty_state(self, round.machine)
        {
            self.excused.insert(excuse);
            round.is_isolated = true;
            return;
        }
        self.established.insert(round.machine);
        self.alone.remove(&round.machine);
        self.uncarried.clear();
        let mut errors: BTreeMap<&str, BTreeSet<Item>> = BTreeMap::new();
        for write in self.writes.iter().filter(|it| it.acknowledged < round.number) {
            if !(is_last || write.item.is_key()) || self.is_in_effect(write, seen) {
                continue;
            }
            if let Some(excuse) = excuses::for_loss(self, write) {
                self.excused.insert(excuse);
            } else if write.round.is_isolated && !is_last {
                self.uncarried.push(write.item);
            } else {
                let kind = match (write.is_delete, write.round.is_isolated) {
                    (true, _) => "has revived",
                    (_, true) => "was never brought",
                    _ => "has lost",
                };
                errors.entry(kind).or_default().insert(write.item);
            }
        }
        // A power cut can separate a round's other items from its keys.
        let is_copied = |write: &&mut Write| {
            write.acknowledged < round.number
                && is_visible(write)
                && (!write.was_power_cut || matches!(write.item, Item::Key(_)))
        };
        let holder = self.holder_of(*round);
        for write in self.writes.iter_mut().filter(is_copied) {
            if let Some(holder) = holder {
                write.copies.entry(holder).or_insert(self.takes.now);
            }
        }
        if !errors.is_empty() {
            let texts = errors.iter().map(|(kind, items)| {
                let examples: Vec<_> = items.iter().take(4).collect();
                format!("{kind} {} items, such as {examples:?}", items.len())
            });
            let texts = texts.collect::<Vec<_>>().join(", and ");
            self.report(format!("machine {} is ready, but {texts}", round.machine));
        }
    }

    /// Returns `true` if `seen` has the effect of `write`, or of a write that may have followed it.
    fn is_in_effect(&self, write: &Write, seen: &BTreeSet<Item>) -> bool {
        match write.item {
            item if write.is_delete => !seen.contains(&item),
            Item::Counter(_) => seen.range(write.item..=Item::Counter(u64::MAX)).next().is_some(),
            Item::Setting(_) if write.round.is_isolated => {
                seen.range(write.item..=Item::Setting(u64::MAX)).next().is_some()
            }
            Item::Setting(_) => {
                seen.range(Item::Setting(1)..=Item::Setting(u64::MAX)).any(|value| {
                    let source = self.writes.iter().find(|it| it.item == *value);
                    source.is_none_or(|it| {
                        !it.round.is_isolated && it.acknowledged >= write.round.number
                    })
                })
            }
            item => seen.contains(&item) || self.delete_sent.contains(&item),
        }
    }
}
