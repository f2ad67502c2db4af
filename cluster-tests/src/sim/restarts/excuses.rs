//! The exceptions to the durability guarantee that the checker accepts, and their conditions.
//!
//! Each is a loss that a Redis with its defaults has in the same event, or a wait that loses nothing.
//! Conditions depend only on what clients and operators see, and on machine faults.

use super::checker::{Checker, Item, Write};

/// A reason why something is not a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Excuse {
    /// No copy of the write remains. A folder was destroyed after the write, every voter that
    /// served it has lost its folder, every other process that served it has ended, and so have
    /// half of its voters. The folder of a pod that has left in order excuses nothing.
    EveryCopyDestroyed,
    /// The same, but a voter's disk was full when the write was acknowledged, and the processes
    /// ended before they could journal it. A node must report that the fleet has gone back.
    DiskFull,
    /// The same, but a machine lost its power within a second of the write.
    LastSecond,
    /// A machine serves an empty state because every listed machine has lost its disk, and has
    /// answered that. The state is left only on an unlisted one, and must still win in full.
    EmptyMachineAlone,
    /// A write to an isolated empty machine conflicts with the fleet's state, and a file has it.
    /// That covers the counter, the setting, and the deletion of a key. New keys, users, functions
    /// and claims cannot conflict, so they must be carried over.
    SetAsideAfterYielding,
    /// The fleet waits for `recover` because a machine that may have a newer state never returns.
    /// This does not cover a machine that left a healthy fleet cleanly, unless full disks or a power
    /// cut kept the others from recording that. It excuses no loss.
    MachineNeverReturns,
    /// The fleet waits for `recover` because a data folder that may have had a newer state is lost.
    /// This excuses no loss.
    DataFolderLost,
    /// The fleet waits for `recover` because a machine has lost its folder while the URL still
    /// lists the address of a removed one. Only the lost folder could show that the removed machine
    /// never came back and took writes, as it does in the plan `silent-seed-has-the-newest-state`.
    /// The same holds if half of the voters end on full disks. This excuses no loss.
    RemovedSeedStillListed,
    /// A node with a data folder stops after `recover` at another node, because only the operator
    /// may discard a data folder. It is started again with an empty one.
    ReplacedByRecover,
    /// A node has taken the store's lease after the write, and has reported that its state is
    /// complete only up to an earlier time. Half of the write's voters have ended, or there was a
    /// cut. With a store, nothing else excuses a loss or an empty state.
    NotYetStored,
}

/// Returns the excuse for an acknowledged write that has no effect any more.
pub(super) fn for_loss(checker: &Checker, write: &Write) -> Option<Excuse> {
    let has_majority = write.voters.running.len() > write.voters.count / 2;
    if checker.takes.has_store {
        let is_out_of_reach = !has_majority || checker.takes.was_cut;
        return (is_out_of_reach && checker.takes.may_have_lost(write.time))
            .then_some(Excuse::NotYetStored);
    }
    let is_destroyed = write.copies.is_empty() && !has_majority && !checker.takes.forbids_loss();
    if is_destroyed && write.any_folder_lost {
        Some(Excuse::EveryCopyDestroyed)
    } else if is_destroyed && write.was_disk_full {
        Some(Excuse::DiskFull)
    } else if is_destroyed && write.was_power_cut {
        Some(Excuse::LastSecond)
    } else {
        (write.round.is_isolated && is_set_aside(checker, write))
            .then_some(Excuse::SetAsideAfterYielding)
    }
}

/// Returns `true` if `write` may conflict with the fleet's state, and a merge has saved it.
fn is_set_aside(checker: &Checker, write: &Write) -> bool {
    let (extension, text) = match write.item {
        Item::Counter(_) => (".rdb", "counter".to_owned()),
        Item::Setting(_) => (".txt", "QUORATE.SET key_max ".to_owned()),
        Item::Token(number) if write.is_delete => (".txt", format!("DEL \"token-{number}\"")),
        _ => return false,
    };
    let mut files = checker.conflict_files.iter();
    files.any(|(name, content)| name.ends_with(extension) && content.contains(&text))
}

/// Returns the excuse for a machine that serves nothing of the fleet's state.
pub(super) fn for_empty_state(checker: &Checker, machine: usize) -> Option<Excuse> {
    (!checker.takes.has_store && checker.alone.contains(&machine))
        .then_some(Excuse::EmptyMachineAlone)
}

/// Returns the excuse for a wait after a machine has lost its folders.
pub(super) fn for_wait(
    is_removed: bool,
    is_durable: bool,
    has_left_cleanly: bool,
) -> Option<Excuse> {
    if is_removed {
        (!has_left_cleanly).then_some(Excuse::MachineNeverReturns)
    } else {
        is_durable.then_some(Excuse::DataFolderLost)
    }
}

/// Returns the excuse for a wait after one machine was removed and another one wiped.
pub(super) fn for_stale_url(uses_dns: bool, any_removed: bool, any_wiped: bool) -> Option<Excuse> {
    (!uses_dns && any_removed && any_wiped).then_some(Excuse::RemovedSeedStillListed)
}

/// Returns the excuse for a node that stops by itself.
pub(super) fn for_exit(is_durable: bool, is_another_recovered: bool) -> Option<Excuse> {
    (is_durable && is_another_recovered).then_some(Excuse::ReplacedByRecover)
}
