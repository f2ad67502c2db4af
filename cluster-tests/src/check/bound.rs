//! Checks that bound fields last as long as their session, vanish atomically, and stay gone.
//!
//! See checklist items D1 to D7. A field counts as bound from its acknowledgement until another
//! writer may have replaced or removed it.
//!
//! A field's *owner* is the process through which it was bound. When the owner exits, its session
//! ends and its fields must not return.
//!
//! A running owner may lose its session and renew it. In between, its fields may reappear one by
//! one. It restores each field that is absent, even if another writer set and removed the field
//! meanwhile. If the owner exits while restoring, those writes may still apply, and then that
//! session ends too.

use std::collections::{BTreeMap, BTreeSet};

use super::rules::nanos;
use super::run::{Run, Workload};
use super::verdict::Verdict;
use crate::check::history::{Answer, Call, Line, Nanos, Operation, ProcessEvent};

const NAME: &str = "bound";

/// One process of a node, from its start to its exit.
#[derive(Debug)]
struct Owner {
    node: u8,
    start: Nanos,
    end: Nanos,
    /// The times at which each session loss and its renewal were reported.
    losses: Vec<(Nanos, Nanos)>,
    /// When the process was asked to leave. It ends its session between then and its exit.
    leaving_since: Option<Nanos>,
}

/// Checks all keys with bound fields.
pub(super) fn check(run: &Run<'_>, verdict: &mut Verdict) {
    let is_bound = |workload: &Workload| *workload == Workload::Bound;
    if !run.keys.values().any(|(workload, _)| is_bound(workload)) {
        return;
    }
    let owners = find_owners(run);
    check_sessions(run, &owners, verdict);
    for (key, (_, operations)) in run.keys.iter().filter(|(_, (workload, _))| is_bound(workload)) {
        verdict.count(NAME, operations.len());
        KeyHistory::new(run, key, &owners, operations).check(verdict);
    }
}

fn find_owners(run: &Run<'_>) -> Vec<Owner> {
    let mut owners: Vec<Owner> = Vec::new();
    let mut current: BTreeMap<u8, Owner> = BTreeMap::new();
    for (at, node, event) in &run.processes {
        let (at, node) = (*at, *node);
        let new_owner =
            |start| Owner { node, start, end: Nanos::MAX, losses: Vec::new(), leaving_since: None };
        match event {
            ProcessEvent::Started => owners.extend(
                current
                    .insert(node, new_owner(at))
                    .map(|owner| Owner { end: owner.end.min(at), ..owner }),
            ),
            ProcessEvent::Killed | ProcessEvent::Left | ProcessEvent::Ended => {
                let owner = current.remove(&node).unwrap_or_else(|| new_owner(0));
                // The harness records the request to leave as a session end without a renewal.
                let is_request = |loss: &&(Nanos, Nanos)| {
                    loss.1 == Nanos::MAX && matches!(event, ProcessEvent::Left)
                };
                let leaving_since = owner.losses.last().filter(is_request).map(|loss| loss.0);
                owners.push(Owner { end: at, leaving_since, ..owner });
            }
            ProcessEvent::SessionEnded | ProcessEvent::SessionRenewed => {
                // A process still reports these after it was asked to leave.
                let previous = owners.iter_mut().rfind(|owner| owner.node == node);
                let owner = match previous {
                    Some(leaving) if !current.contains_key(&node) => leaving,
                    _ => current.entry(node).or_insert_with(|| new_owner(0)),
                };
                if *event == ProcessEvent::SessionEnded {
                    owner.losses.push((at, Nanos::MAX));
                } else if let Some(open) = owner.losses.iter_mut().find(|it| it.1 == Nanos::MAX) {
                    open.1 = at;
                }
            }
            ProcessEvent::Paused | ProcessEvent::Continued => {}
        }
    }
    owners.extend(current.into_values());
    let known: BTreeSet<u8> = owners.iter().map(|owner| owner.node).collect();
    let nodes: BTreeSet<u8> = run
        .keys
        .values()
        .flat_map(|(_, operations)| operations.iter().map(|operation| operation.node))
        .collect();
    let without_events = nodes.difference(&known);
    owners.extend(without_events.map(|node| Owner {
        node: *node,
        start: 0,
        end: Nanos::MAX,
        losses: Vec::new(),
        leaving_since: None,
    }));
    owners
}

/// Returns the index of the process that has served `bind`.
fn owner_of(owners: &[Owner], bind: &Operation) -> Option<usize> {
    let of_node = || owners.iter().enumerate().filter(|(_, owner)| owner.node == bind.node);
    let running = of_node().find(|(_, owner)| (owner.start..=owner.end).contains(&bind.invoked));
    // A bind sent while the node was down belongs to its next process. If it was acknowledged
    // before that started, the previous one has served it during its leave.
    let next = of_node()
        .find(|(_, owner)| owner.start >= bind.invoked)
        .filter(|(_, owner)| !bind.is_ok() || owner.start <= bind.returned);
    let leaving = of_node().rfind(|(_, owner)| owner.end < bind.invoked);
    running.or(next).or(leaving).map(|(index, _)| index)
}

/// Checks that no running process loses its session during a fault-free period.
fn check_sessions(run: &Run<'_>, owners: &[Owner], verdict: &mut Verdict) {
    for owner in owners.iter().filter(|_| run.rules.sessions_survive_calm) {
        for (lost_at, _) in &owner.losses {
            let since = lost_at.saturating_sub(nanos(run.rules.bound_gone_within_ms));
            if run.is_calm(since, *lost_at) {
                let line = Line::Process {
                    at: *lost_at,
                    node: owner.node,
                    what: ProcessEvent::SessionEnded,
                };
                let text = "a session ended while its process lived and nothing was wrong";
                verdict.report(NAME, format!("n{}", owner.node), text, vec![line]);
            }
        }
    }
}

impl Owner {
    /// Returns `true` if the session may have been lost, and not fully restored, at `read`.
    fn may_be_lost(&self, run: &Run<'_>, bound: &Operation, read: &Operation) -> bool {
        if self.leaving_since.is_some_and(|since| since <= bound.invoked) {
            return true;
        }
        let is_reported = self
            .losses
            .iter()
            .any(|(lost_at, renewed)| *lost_at >= bound.invoked && *renewed >= read.invoked);
        // A loss goes unreported if the fault lasts until the process or the run ends.
        let end = self.end.min(run.end);
        let is_silent = !run.rules.sessions_are_told && !run.is_calm(bound.invoked, read.returned);
        is_reported || is_silent || run.fault_end(read.returned).is_some_and(|until| until >= end)
    }

    /// Returns `true` if this exited owner's restoring writes may still apply after `read`.
    fn may_still_restore(&self, run: &Run<'_>, read: &Operation) -> bool {
        let within = nanos(run.rules.bound_gone_within_ms);
        let is_over = read.invoked > self.end.saturating_add(within)
            && run.is_calm(read.invoked - within, read.returned);
        let was_lost = self.losses.iter().any(|(_, renewed)| *renewed >= read.invoked);
        was_lost && !is_over
    }

    /// Returns `true` if `read` may see this owner's fields partly restored.
    fn is_being_restored(&self, run: &Run<'_>, read: &Operation) -> bool {
        let slack = nanos(run.rules.expiry_epsilon_ms);
        self.losses.iter().any(|(lost_at, renewed)| {
            read.returned >= lost_at.saturating_sub(slack) && read.invoked <= *renewed
        })
    }
}

struct KeyHistory<'r, 'a> {
    run: &'r Run<'a>,
    key: &'r str,
    owners: &'r [Owner],
    /// The bind that wrote each value, and the index of its owner.
    binds: BTreeMap<u64, (&'a Operation, usize)>,
    /// The writes and deletes of each field.
    changes: BTreeMap<u32, Vec<&'a Operation>>,
    reads: Vec<(&'a Operation, BTreeMap<u32, u64>)>,
}

/// The binds of one owner that a read contains or lacks.
#[derive(Default)]
struct Observation<'a> {
    seen: Vec<&'a Operation>,
    missing: Vec<&'a Operation>,
}

impl<'r, 'a> KeyHistory<'r, 'a> {
    fn new(
        run: &'r Run<'a>,
        key: &'r str,
        owners: &'r [Owner],
        operations: &[&'a Operation],
    ) -> Self {
        let mut binds = BTreeMap::new();
        let mut changes: BTreeMap<u32, Vec<&Operation>> = BTreeMap::new();
        let mut reads = Vec::new();
        for operation in operations {
            match (&operation.call, operation.answer()) {
                (Call::Bind { field, value }, _) => {
                    let owner = owner_of(owners, operation);
                    binds.extend(owner.map(|owner| (*value, (*operation, owner))));
                    changes.entry(*field).or_default().push(operation);
                }
                (Call::FieldSet { field, .. } | Call::FieldDelete(field), _) => {
                    changes.entry(*field).or_default().push(operation);
                }
                (Call::BoundFields, Some(Answer::Pairs(pairs))) => {
                    reads.push((*operation, pairs.iter().copied().collect()));
                }
                _ => {}
            }
        }
        Self { run, key, owners, binds, changes, reads }
    }

    fn check(&self, verdict: &mut Verdict) {
        // For each owner, the earliest read that shows its session has ended for good.
        let mut gone: BTreeMap<usize, &Operation> = BTreeMap::new();
        let mut by_end: Vec<usize> = (0..self.reads.len()).collect();
        by_end.sort_by_key(|index| self.reads[*index].0.returned);
        let views: Vec<BTreeMap<usize, Observation<'a>>> =
            self.reads.iter().map(|(read, fields)| self.observe(read, fields, verdict)).collect();
        for index in by_end {
            let read = self.reads[index].0;
            for (owner, view) in &views[index] {
                let process = &self.owners[*owner];
                let has_ended =
                    read.invoked > process.end && !process.may_still_restore(self.run, read);
                if has_ended && !view.missing.is_empty() {
                    gone.entry(*owner).or_insert(read);
                }
            }
        }
        for ((read, _), views) in self.reads.iter().zip(&views) {
            for (owner, view) in views {
                let before = gone.get(owner).filter(|gone| gone.returned < read.invoked);
                self.check_owner(*owner, view, read, before.copied(), verdict);
            }
        }
    }

    /// Groups the fields that `read` contains or wrongly lacks by owner, and reports invalid
    /// values.
    fn observe(
        &self,
        read: &'a Operation,
        fields: &BTreeMap<u32, u64>,
        verdict: &mut Verdict,
    ) -> BTreeMap<usize, Observation<'a>> {
        let mut views: BTreeMap<usize, Observation<'a>> = BTreeMap::new();
        for (field, value) in fields {
            match self.binds.get(value) {
                Some((bind, owner)) if binds_field(bind, *field) && !bind.is_failed() => {
                    views.entry(*owner).or_default().seen.push(bind);
                    let newer = self.replacement(*field, bind, read);
                    let newer = newer.filter(|_| !self.may_be_restored(*field, bind, *owner, read));
                    if let Some(newer) = newer {
                        self.report(
                            "stale: it was replaced before the read",
                            &[bind, newer, read],
                            verdict,
                        );
                    } else if bind.invoked > read.returned {
                        self.report("read before it was bound", &[bind, read], verdict);
                    }
                }
                None if self.is_written(*field, *value) => {}
                _ => self.report("read what nobody has bound", &[read], verdict),
            }
        }
        for (bind, owner) in self.binds.values() {
            let Call::Bind { field, .. } = bind.call else { continue };
            if bind.is_ok()
                && bind.returned < read.invoked
                && self.is_sole_writer(field, bind, *owner, read)
            {
                let current = fields.get(&field).and_then(|value| self.binds.get(value));
                if current.is_none_or(|(_, other)| other != owner) {
                    views.entry(*owner).or_default().missing.push(bind);
                }
            }
        }
        views
    }

    fn check_owner(
        &self,
        number: usize,
        view: &Observation<'a>,
        read: &'a Operation,
        gone: Option<&'a Operation>,
        verdict: &mut Verdict,
    ) {
        let owner = &self.owners[number];
        match (view.seen.first(), view.missing.first()) {
            (Some(seen), Some(missing)) if !owner.is_being_restored(self.run, read) => {
                self.report(
                    "half gone: one is there, the other is not",
                    &[seen, missing, read],
                    verdict,
                );
            }
            (None, Some(missing)) => {
                let is_alive = owner.end > read.returned;
                if is_alive && !owner.may_be_lost(self.run, missing, read) {
                    self.report("missing while its process lives", &[missing, read], verdict);
                }
            }
            _ => {}
        }
        let Some(seen) = view.seen.first() else { return };
        if let Some(gone) = gone {
            self.report("came back after it was gone", &[seen, gone, read], verdict);
        }
        let within = nanos(self.run.rules.bound_gone_within_ms);
        let due = owner.end.saturating_add(within);
        // The exit itself counts as a fault, so require a fault-free period of the same length.
        if read.invoked > due && self.run.is_calm(read.invoked - within, read.returned) {
            self.report("still there too long after its process ended", &[seen, read], verdict);
        }
    }

    /// Returns an acknowledged change that certainly replaced `bind` before `read`.
    fn replacement(&self, field: u32, bind: &Operation, read: &Operation) -> Option<&'a Operation> {
        let changes = self.changes.get(&field)?;
        changes.iter().copied().find(|other| {
            other.is_ok()
                && bind.effective_by() < other.invoked
                && other.returned < read.invoked
                // Another owner's bind counts even if it is gone by now: it still erased this
                // value.
                && !is_same(other, bind)
        })
    }

    /// Returns `true` if the overwritten `bind` may have been restored before `read`. That requires
    /// that it was overwritten during a possible session loss, and the newer value may be gone.
    fn may_be_restored(
        &self,
        field: u32,
        bind: &Operation,
        owner: usize,
        read: &Operation,
    ) -> bool {
        let changes = self.changes.get(&field).map_or(&[][..], Vec::as_slice);
        let is_superseded = |last: &Operation| {
            changes.iter().any(|other| {
                other.is_ok()
                    && last.effective_by() < other.invoked
                    && other.returned < read.invoked
                    && !is_same(other, last)
            })
        };
        let may_be_gone = |last: &Operation| match last.call {
            Call::FieldDelete(_) => true,
            Call::Bind { value, .. } => self.binds.get(&value).is_some_and(|(_, other)| {
                let process = &self.owners[*other];
                *other != owner
                    && (process.end < read.returned || process.may_be_lost(self.run, last, read))
            }),
            _ => false,
        };
        let bound_by = &self.owners[owner];
        changes.iter().any(|last| {
            !is_same(last, bind)
                && !last.is_failed()
                && (bind.invoked..read.returned).contains(&last.invoked)
                && !is_superseded(last)
                && may_be_gone(last)
                && bound_by.end > last.invoked
                && !self.run.is_calm(bind.invoked, last.invoked)
                && bound_by.may_be_lost(self.run, bind, last)
        })
    }

    /// Returns `true` if only `owner` can have changed the field between `bind` and `read`.
    fn is_sole_writer(&self, field: u32, bind: &Operation, owner: usize, read: &Operation) -> bool {
        let others = self.changes.get(&field).map_or(&[][..], Vec::as_slice);
        !others.iter().any(|other| {
            let is_own = match other.call {
                Call::Bind { value, .. } => {
                    self.binds.get(&value).is_some_and(|(_, index)| *index == owner)
                }
                _ => false,
            };
            !is_own
                && !other.is_failed()
                && other.effective_by() >= bind.invoked
                && other.invoked <= read.returned
        })
    }

    fn is_written(&self, field: u32, value: u64) -> bool {
        let changes = self.changes.get(&field).map_or(&[][..], Vec::as_slice);
        changes.iter().any(|op| op.call == Call::FieldSet { field, value })
    }

    fn report(&self, text: &str, evidence: &[&Operation], verdict: &mut Verdict) {
        let mut lines: Vec<Line> =
            evidence.iter().map(|op| Line::Operation((*op).clone())).collect();
        let nodes: BTreeSet<u8> = evidence
            .iter()
            .filter(|op| matches!(op.call, Call::Bind { .. }))
            .map(|op| op.node)
            .collect();
        let is_relevant =
            |line: &&Line| matches!(line, Line::Process { node, .. } if nodes.contains(node));
        lines.extend(self.run.lines.iter().filter(is_relevant).cloned());
        verdict.report(NAME, self.key, text, lines);
    }
}

fn binds_field(bind: &Operation, field: u32) -> bool {
    matches!(bind.call, Call::Bind { field: bound, .. } if bound == field)
}

fn is_same(a: &Operation, b: &Operation) -> bool {
    std::ptr::eq(a, b)
}
