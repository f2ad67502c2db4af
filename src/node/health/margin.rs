//! Judges whether the cluster survives as many failures as its machines should allow.
//!
//! After an orderly stop the voters shrink, so Raft alone cannot tell a missing machine from a
//! small fleet. These are the signs that one is missing, and each has an end:
//!
//! | sign | it is a problem | until |
//! |---|---|---|
//! | A voter is down. | at once | it is back or replaced |
//! | The operator has listed an address that has no member. | at once, or after [`PATIENCE`] if a node is starting there | it is back, or no longer listed |
//! | A service's DNS name lists a former member. | after [`PATIENCE`], if fewer than three machines are left | it is back, or DNS drops it |
//! | A fleet that had three machines for [`SETTLED_AFTER`] has fewer. | at once | it has three again, or for [`SHRUNK_FOR`] |
//!
//! A sign counts only if the fleet would survive more failures without it. So a deploy or a
//! scale-down of a large fleet is no problem. A fleet that is simply small gets a note.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quorate_base::ordered::{OrdMap, OrdSet};
use tokio::time::Instant;

use super::notices::{count, list, notice, sentences};
use super::processes::Process;
use super::{Facts, Fallback};
use crate::node::fleet::ListedSeed;
use crate::node::status::{Notice, ProcessState, Severity, State};

/// The fewest machines of which a majority is left after one has failed.
const ROBUST_SIZE: usize = 3;
/// How long a start may take, and how long DNS may list a machine that has left.
const PATIENCE: Duration = Duration::from_secs(60);
/// Longer than the old and the new machines of a deploy usually run together.
const SETTLED_AFTER: Duration = Duration::from_secs(10 * 60);
const SHRUNK_FOR: Duration = Duration::from_secs(30 * 60);

/// Remembers that the fleet had [`ROBUST_SIZE`] machines, for seeds that do not list them.
#[derive(Debug, Default)]
pub(super) struct PastSize {
    robust_since: Option<Instant>,
    last_settled: Option<Instant>,
}

impl PastSize {
    pub(super) fn record(&mut self, machines: usize, now: Instant) {
        self.robust_since = (machines >= ROBUST_SIZE).then(|| self.robust_since.unwrap_or(now));
        if self.robust_since.is_some_and(|since| now - since >= SETTLED_AFTER) {
            self.last_settled = Some(now);
        }
    }

    pub(super) fn has_shrunk(&self, now: Instant) -> bool {
        self.last_settled.is_some_and(|at| now - at < SHRUNK_FOR)
    }
}

/// What fails as one: a machine, or a process if the seeds list several ports of its machine.
type Place<'a> = (&'a str, IpAddr, Option<u16>);

fn listed_port(facts: &Facts<'_>, address: SocketAddr) -> Option<u16> {
    let ports = facts.seeds.iter().filter(|it| it.address.ip() == address.ip()).count();
    (ports > 1).then_some(address.port())
}

fn place<'a>(facts: &Facts<'_>, process: &'a Process) -> Place<'a> {
    (&process.host, process.address.ip(), listed_port(facts, process.address))
}

fn is_serving(process: &Process) -> bool {
    process.state.is_up() && process.state != ProcessState::Starting
}

/// Returns the number of places with a process that serves.
pub(super) fn machines(facts: &Facts<'_>) -> usize {
    let serving = facts.processes.iter().filter(|it| is_serving(it));
    serving.map(|it| place(facts, it)).collect::<OrdSet<_>>().len()
}

/// Returns `true` if a member should serve at `seed`, and none does.
fn is_missing(facts: &Facts<'_>, seed: &ListedSeed) -> bool {
    let port = listed_port(facts, seed.address);
    let is_there = |it: &&Process| {
        seed.node == Some(it.id)
            || it.address.ip() == seed.address.ip()
                && port.is_none_or(|port| port == it.address.port())
    };
    let there = || facts.processes.iter().filter(is_there);
    let is_starting = there().any(|it| it.state == ProcessState::Starting);
    let has_lasted = seed.unchanged_for >= PATIENCE;
    match () {
        () if seed.is_served || there().any(is_serving) => false,
        () if seed.is_automatic => {
            seed.has_answered && has_lasted && (is_starting || seed.node.is_none())
        }
        () => has_lasted || !is_starting,
    }
}

/// Returns how many of `machines` may fail before the cluster needs an operator.
fn tolerance(facts: &Facts<'_>, machines: usize) -> usize {
    let voters = machines.min(facts.voters_max);
    let by_majority = voters.saturating_sub(1) / 2;
    by_majority.max(usize::from(voters == 2 && facts.fallback != Fallback::Wait))
}

/// Returns `true` if one failure can take the majority. Within one place, that is of one process.
fn can_halt(facts: &Facts<'_>, voters: &[&Process], is_short: bool) -> bool {
    let mut votes = OrdMap::<_, usize>::new();
    for voter in voters {
        *votes.entry(place(facts, voter)).or_default() += 1;
    }
    let heaviest = votes.values().copied().max().filter(|_| is_short || votes.len() > 1);
    let left = voters.len().saturating_sub(heaviest.unwrap_or(1));
    facts.fallback == Fallback::Wait && left <= facts.voters / 2
}

/// Returns a warning if a machine is missing, or a note if the cluster is just too small.
pub(super) fn judge(facts: &Facts<'_>) -> Option<Notice> {
    // A light node cannot see whether the voters live.
    if facts.node.state != State::Ready || !facts.node.copy {
        return None;
    }
    let own = facts.processes.iter().find(|it| it.id == facts.node.id)?;
    let missing: Vec<_> = facts.seeds.iter().filter(|it| is_missing(facts, it)).collect();
    let fixed = missing.iter().filter(|it| !it.is_automatic).count();
    let voters = || facts.processes.iter().filter(|it| it.has_vote());
    let up: Vec<_> = voters().filter(|it| it.state.is_up()).collect();
    // The survivors of one machine prove a death by its lock file, and go on without a majority.
    let is_self_healing = !facts.is_durable
        && !facts.has_shrunk
        && voters().all(|it| it.host == own.host)
        && missing.iter().all(|it| it.address.ip() == own.address.ip());
    let running = machines(facts);
    let former = if facts.has_shrunk { ROBUST_SIZE } else { running + missing.len() };
    let expected = former.min(ROBUST_SIZE).max(running + fixed);
    let lacks_machine = !is_self_healing && tolerance(facts, running) < tolerance(facts, expected);
    let is_short = lacks_machine || !is_self_healing && up.len() < facts.voters;
    let is_fragile =
        (is_short || !is_self_healing && facts.voters > 1) && can_halt(facts, &up, lacks_machine);
    let title = match () {
        () if is_fragile => "One more failure can halt the cluster",
        () if is_short => "The cluster survives fewer failures than it should",
        () if fixed > 0 => "A listed address has no member",
        () => return None,
    };
    let hosts = up.iter().map(|it| &it.host).collect::<OrdSet<_>>().len();
    let addresses = list(missing.iter().map(|it| it.address.to_string()));
    let cause = sentences([
        Some(format!(
            "It has {} of {} on {}.",
            up.len(),
            count(facts.voters, "voter"),
            count(hosts, "host")
        )),
        (!missing.is_empty())
            .then(|| format!("No member serves at {addresses}, which the seeds list.")),
        (lacks_machine && missing.is_empty())
            .then(|| "It had at least three machines a short time ago.".to_owned()),
    ]);
    let remedy = match () {
        () if fixed > 0 => {
            "Start a node there. If it is gone for good, remove its address from the URL or the seeds."
        }
        () if !missing.is_empty() => {
            "Start a node there. If it is gone for good, remove its address from DNS."
        }
        () if lacks_machine => {
            "Start another machine. If you meant to scale down, this warning ends within half an hour."
        }
        () if is_short => "Restart the missing voter, or start another node to take its vote.",
        () if running >= ROBUST_SIZE => {
            "The votes spread by themselves to nodes that may vote and have a copy."
        }
        () if hosts > 1 => "Add a third machine or a store to survive the loss of one.",
        () => "Add a third node to survive the loss of one.",
    };
    let severity = if is_short { Severity::Warning } else { Severity::Note };
    Some(notice(severity, "margin", title.to_owned(), cause, remedy))
}
