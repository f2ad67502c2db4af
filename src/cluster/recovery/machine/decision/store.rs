//! Extends the recovery's decision, [`decide`], to clusters that keep a copy of their state and a
//! lease in an object store. It does no I/O.
//!
//! Joins, elections and recoveries that provably lose nothing keep their usual verdict. Every other
//! restart of the cluster must acquire the lease first, and this file says which node does so, and
//! when. Invariant: the store's copy is used only if no reachable copy is as new, and no empty
//! cluster begins while the store has a state or cannot be read.
//!
//! `src/cluster/store/mod.rs` defines the terms. A node without a leader reads the head twice a
//! second. The chain counts as one more copy, which any node can load. Among equal copies, a node
//! with a ticket is preferred, and then a copy on a machine.
//!
//! While the store fails, the voters keep serving by promising each other not to take the lease. A
//! node that cannot rule out such a cluster waits, and `quorate recover` ends each of these waits:
//!
//! | case | why it waits | until |
//! |---|---|---|
//! | The store fails, and a voter that may still take the lease is silent without proof of its death. That takes two faults within seconds, except on two machines. | That process may reach the store, and take the lease. | the store or that process returns |
//! | No running voter of the last cluster is in reach, and a seed is silent. | The fleet may be serving there. | the seed answers, or is removed from DNS or the URL |
//! | Most voters are silent, and no node in reach has the right to take the lease, which voters give up in an outage of the store. | The silent voters may be serving. | they return, or are proven dead |
//! | All processes have restarted, and the store fails. | Other nodes may have taken the lease. | the store returns |
//!
//! On two machines, the survivor can deploy and restart its processes while the other machine stays
//! dead. If it also crashes and loses its state folder, it waits as in the second row.

use std::cmp::Reverse;
use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_base::time::timeouts;
use quorate_raft::replica::record::{Kind, Record, newest};

use super::removal::{Removal, only_other_voter};
use super::{Peer, Plan, Verdict, View, Wait, decide};
use crate::recovery::machine::acquisition::SKIPPED_EPOCHS;
use crate::recovery::machine::destination::Destination;
use crate::recovery::machine::facts::SeedView;
use crate::store::LAPSE_TIME;
use crate::store::head::{Head, Hold};
use crate::store::request::Waiting;

/// How much later than other nodes one that stands by takes the head. It has seen
/// by then whether another node is asking.
const STANDBY_DELAY: Duration = timeouts::SILENCE_TIMEOUT;
const TWO_INSTANCES: &str =
    "If this lasts, two instances run without a private network between them: run only one";

/// The store as seen by a node without a leader.
#[derive(Clone, Debug)]
pub(crate) struct StoreView<'a> {
    pub(crate) address: &'a str,
    /// The head if there is one, or why it cannot be read.
    pub(crate) head: Result<Option<&'a Head>, String>,
    /// The store's copy, unless it is known to be unusable.
    pub(crate) copy: Option<Record>,
    pub(crate) unchanged_for: Duration,
    /// Whether the head's only holder has provably ended.
    pub(crate) has_holder_ended: bool,
    /// Whether this node's state has an attachment.
    pub(crate) is_attached: bool,
    pub(crate) has_outage_promise: bool,
    pub(crate) seeds: SeedView,
    pub(crate) waiting: Waiting,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ruling {
    Usual(Verdict),
    /// Take the head, and continue from this copy.
    Acquire(Box<Plan>),
    /// Take the head only to give tickets to the nodes in view. One of them has a newer copy.
    Share,
}

impl StoreView<'_> {
    /// Returns `true` if the lease ends this node's waits, instead of `lost_majority`.
    ///
    /// So the timeout of that setting cannot split a fleet that has a store.
    pub(crate) fn governs(&self, view: &View) -> bool {
        let formation = view.local.report.formation;
        match &self.head {
            Ok(Some(head)) if head.hold == Hold::Retired => false,
            Ok(Some(head)) => {
                self.is_attached || formation.is_none_or(|it| it.branch() == head.tenure.branch())
            }
            Ok(None) => self.is_attached,
            Err(_) => self.is_attached || formation.is_none(),
        }
    }

    /// Returns `true` if nodes that cannot take the head have had their turn.
    ///
    /// A release that keeps crashing, or lacks a valid key, must not block the deploy that replaces
    /// it. So with a URL that names no hosts, a lease that has been free for 10 s waits no longer
    /// for a restarted process that cannot take it yet. On a platform, that gives up the journal in
    /// that process's container, 15 s after it was first heard of, and reports a possible loss.
    fn is_overdue(&self) -> bool {
        !self.seeds.are_from_url && self.unchanged_for >= LAPSE_TIME + STANDBY_DELAY * 2
    }

    fn wait(&self, why: &str) -> Ruling {
        let text = format!("waiting for the store {}: {why}", self.address);
        Ruling::Usual(Verdict::Wait(Wait::Store(text)))
    }
}

/// Returns what a node with a store should do next. `view.is_forced` stands for `quorate recover`.
///
/// A start from journals needs no acquisition if the head belongs to a provisional cluster that is
/// waiting for it. A restart from a copy of another tenure than the head's always needs one. An
/// attached cluster never begins a branch.
///
/// | the head | may be taken |
/// |---|---|
/// | is absent, and so is the spare head | when the usual rules allow an empty cluster to begin |
/// | is released | at once |
/// | is held by a single process that has provably ended (`src/cluster/store/lone_holder.rs`) | as below, but without the 9 s |
/// | is held, and lists this process's ticket | when this process has seen one version of it for 9 s, and its last outage promise is over |
/// | is held by two voters, of which DNS has dropped one ([`may_take_early`]) | by the other voter, at once |
/// | is held, and does not list this process's ticket | after the same 9 s, if no silent seed counts, no node in view has a leader, and no replica in view may be cut off |
/// | is retired, cannot be read, or is absent beside a spare head | never; a new fleet waits and says why |
///
/// The 9 s count from the reply that first showed the version, and leave out the time of failed
/// reads. After an outage of more than 5 s they start again, so that a running cluster can renew
/// first.
pub(crate) fn decide_with_store(view: &View, store: &StoreView<'_>) -> Ruling {
    let usual = decide(view);
    if !store.governs(view) {
        if usual == Verdict::Bootstrap && !matches!(store.head, Ok(None)) {
            return store.wait("the fleet has gone on without it, so its copy is old. Use that copy with `quorate restore`, or empty the store");
        }
        return Ruling::Usual(usual);
    }
    let needs_no_acquisition = match &usual {
        Verdict::Serve | Verdict::Join(_) | Verdict::Wait(Wait::Election | Wait::Outranked(_)) => {
            true
        }
        Verdict::Resume(plan) => {
            !view.is_forced && (loses_nothing(view, store, plan) || is_awaited(view, store, plan))
        }
        Verdict::Wait(_) | Verdict::Bootstrap => false,
    };
    let hint =
        "If no other side of the fleet runs, `quorate recover` continues from a machine's copy";
    match &store.head {
        _ if needs_no_acquisition => Ruling::Usual(usual),
        Ok(Some(head)) => {
            if let Verdict::Resume(plan) = &usual
                && may_take_early(view, store, head, plan)
            {
                return Ruling::Acquire(Box::new(Plan { is_branch: false, ..(**plan).clone() }));
            }
            decide_acquisition(view, store, head)
        }
        Ok(None) => store.wait(&format!("its object `head` is missing. {hint}")),
        Err(why) if view.records().any(Record::has_state) => store.wait(&format!("{why}. {hint}")),
        Err(why) => store.wait(why),
    }
}

/// Returns `true` if `plan` keeps every write, and so may stay in its tenure.
fn loses_nothing(view: &View, store: &StoreView<'_>, plan: &Plan) -> bool {
    let formation = plan.copy.formation();
    let is_current = match &store.head {
        Ok(Some(head)) => {
            head.covers(formation)
                && head.history.formation.epoch <= formation.epoch
                && plan.copy.compare(&head.chain.record()).is_ge()
        }
        // The new formation will still need a permit.
        Ok(None) | Err(_) => store.is_attached,
    };
    let records: Vec<_> = view.records().collect();
    is_current
        && !plan.is_branch
        && !is_epoch_of_acquisition(plan.epoch, formation)
        && plan.copy.possible_loss(&records).is_none()
}

/// Returns `true` if the lease need not lapse, because its other holder cannot serve without this
/// node. That holds whatever DNS says, which only shows that no stall is being waited out.
///
/// That is the case for one of exactly two voters, if the other is removed (`removal.rs`).
fn may_take_early(view: &View, store: &StoreView<'_>, head: &Head, plan: &Plan) -> bool {
    plan.removal == Some(Removal::Complete)
        && only_other_voter(&plan.copy).is_some()
        && head.hold == Hold::Held
        && is_complete(view, head, &plan.copy)
        && plan.copy.compare(&head.chain.record()).is_ge()
        && view.local.report.ticket.is_some()
        && !store.has_outage_promise
}

/// Returns the wait for a lease that has not lapsed, or that another node should take first.
fn await_lapse(view: &View, store: &StoreView<'_>, head: &Head) -> Option<Ruling> {
    let may_serve = head.hold == Hold::Held && !store.has_holder_ended;
    let lapse = if may_serve { LAPSE_TIME } else { Duration::ZERO };
    let is_early = store.has_outage_promise || store.unchanged_for < lapse;
    // The other nodes have no proof of the holder's end, and so would come later in any case.
    let delay = if store.has_holder_ended { Duration::ZERO } else { STANDBY_DELAY };
    let is_others_turn = is_early || store.unchanged_for < lapse + delay;
    let why = match &store.waiting {
        Waiting::StandsBy { is_other_asking } if !view.is_forced => {
            (is_others_turn || *is_other_asking).then(|| {
                format!("this node stands by: it has handed the lease to a successor, or its server does not listen yet. {TWO_INSTANCES}")
            })
        }
        Waiting::KeepsOut(why) if !view.is_forced => Some(why.clone()),
        Waiting::Asks => is_early.then(|| {
            format!("its lease has not lapsed, and this node asks the instance that holds it to hand over. {TWO_INSTANCES}")
        }),
        Waiting::StandsBy { .. } | Waiting::KeepsOut(_) | Waiting::Passive => is_early.then(|| {
            "its lease has not lapsed. If this lasts, another side of the fleet is serving: mend the network".to_owned()
        }),
    };
    why.map(|why| store.wait(&why))
}

/// Returns `true` if the head belongs to a running cluster that began empty and will yield to `plan`.
///
/// That cluster has stopped serving, but renews the lease while it waits. If this node waited for
/// the lease, neither would ever go on.
fn is_awaited(view: &View, store: &StoreView<'_>, plan: &Plan) -> bool {
    let Ok(Some(head)) = &store.head else { return false };
    let runs_it = |it: &Peer| {
        it.report.leader.is_some() && it.report.formation == Some(head.history.formation)
    };
    head.history.is_provisional()
        && plan.copy.formation().lineage != head.tenure.lineage
        && plan.copy.history.outranks(&head.history)
        && view.others.iter().any(runs_it)
}

/// Decides which node takes the head, and when.
///
/// A cluster that cannot reach the store may still be serving on outage promises, and those bind
/// only the holders of tickets. Any other node must therefore rule out that such a cluster runs. No
/// seed that might be part of it may be *silent*, which means that it neither answers nor refuses
/// packets. If the URL names no hosts, the head says where the cluster ran. If that was one
/// machine, no seed counts, whatever DNS lists. If it was several, a new node waits while one of
/// those is still listed and silent. A URL that names hosts says that the fleet may run at any of
/// them. Each silent host counts there, and so does one that refuses packets, unless the URL is a
/// single DNS name. Nor may any replica be cut off; see [`may_be_cut_off`].
fn decide_acquisition(view: &View, store: &StoreView<'_>, head: &Head) -> Ruling {
    let is_related = |it: &&Record| it.formation().branch() == head.tenure.branch();
    let is_rival = |it: &&Record| !is_related(it) && it.history.outranks(&head.history);
    if let Some(rival) = view.peers().flat_map(Peer::copies).find(is_rival)
        && rival.formation().lineage != head.tenure.lineage
        && !view.is_forced
    {
        return store.wait(&format!(
            "it has the state of cluster {}, and a machine has that of {}. Empty the store, or choose its state with `quorate recover`",
            head.tenure,
            rival.formation()
        ));
    }
    let is_held = head.hold == Hold::Held;
    if let Some(wait) = await_lapse(view, store, head) {
        return wait;
    }
    let has_ticket =
        |peer: &Peer| peer.report.ticket.is_some_and(|it| head.ticket_list.contains(&it));
    let have_replied = view.living.iter().all(|it| view.has_replied(*it));
    // A taker neither renews nor answers while it installs a large state.
    let patience =
        if head.leader.is_none() { timeouts::TRANSFER_TIMEOUT } else { timeouts::CALL_TIMEOUT };
    let is_patient = store.unchanged_for < LAPSE_TIME + patience;
    if !view.is_forced && (!view.late.is_empty() || is_held && !have_replied && is_patient) {
        return store.wait("a node that may have a newer copy has not answered");
    }
    let is_cut_off = view.peers().any(|it| may_be_cut_off(view, &store.seeds, head, it));
    let mut holders = head.chain.position.holders.iter().map(|(node, _)| *node);
    let have_holders_replied = holders.all(|it| view.has_replied(it) || !view.living.contains(&it));
    let needs_no_ticket = !is_held
        || view.is_forced
        || store.seeds.hides_no_fleet(&head.chain.position.holders)
            && !is_cut_off
            && (have_replied || store.is_overdue() && have_holders_replied)
            && view.peers().all(|it| it.report.leader.is_none());
    let Some((owner, copy)) = choose_owner(view, store, head) else {
        return store.wait("no node that may vote can read a copy");
    };
    if !needs_no_ticket && !has_ticket(owner) {
        if has_ticket(&view.local) && owner.report.ticket.is_some() {
            return Ruling::Share;
        }
        if is_cut_off {
            return store.wait("its lease has lapsed, but most voters are silent and may be serving without it. Mend the network; if they are gone for good, run `quorate recover`");
        }
        let silent: String = store.seeds.silent.iter().take(5).map(|it| format!(" {it}")).collect();
        return store.wait(&format!("its lease has lapsed, but the fleet may be serving without it at a seed that does not answer{silent}. Start a node there, or remove the address; if it is gone for good, run `quorate recover`"));
    }
    if owner.node != view.local.node {
        let placement = owner.placement.clone();
        return Ruling::Usual(Verdict::Wait(Wait::Owner {
            node: owner.node,
            placement,
            is_stored: true,
        }));
    }
    let begun = view.records().filter(is_related).filter(|it| it.has_position());
    let epoch = begun.map(|it| it.formation().epoch).fold(head.history.formation.epoch, u64::max);
    Ruling::Acquire(Box::new(Plan { copy: copy.clone(), epoch, is_branch: false, removal: None }))
}

/// Returns `true` if most voters in the log of `peer` may be serving on outage promises, out of
/// reach. The seeds need not list those voters, so answers from all seeds do not rule that out.
///
/// That is so for a replica of the head's tenure if most of those voters are silent, and it either
/// votes or has an empty ticket list in its state. Other observers do not count: they never have a
/// ticket, and could never continue after the loss of all voters. A node that awaits the snapshot
/// of a new formation does not know who votes. It counts as an observer, for which one silent
/// member of that formation is enough.
///
/// A voter does not count as silent if it is proven dead, if another process has its address, or if
/// the URL has no hosts and the platform's DNS name does not list it as silent.
fn may_be_cut_off(view: &View, seeds: &SeedView, head: &Head, peer: &Peer) -> bool {
    let is_silent = |node: NodeId, holders: &[(NodeId, Placement)]| {
        let holder = holders.iter().find(|it| it.0 == node);
        let is_replaced = holder.is_some_and(|(_, placement)| {
            view.peers().any(|it| it.placement.address == placement.address)
                || seeds.rules_out(placement.address)
        });
        let is_dead =
            view.dead.contains(&node) || view.records().any(|it| it.node == node && it.is_dead);
        !(view.has_replied(node) || is_replaced || is_dead)
    };
    if let Some(Destination { formation, members }) = &peer.report.destination {
        return peer.report.has_empty_ticket_list
            && head.covers(*formation)
            && members.iter().any(|(node, _)| is_silent(*node, members));
    }
    let log = peer.records().find(|it| it.kind == Kind::Log && head.covers(it.formation()));
    let Some(log) = log else { return false };
    let is_silent = |node: NodeId| is_silent(node, &log.position.holders);
    let voters = &log.position.voters;
    (peer.report.has_empty_ticket_list || voters.iter().any(|set| set.contains(&peer.node)))
        && voters.iter().any(|set| set.iter().filter(|it| is_silent(**it)).count() > set.len() / 2)
}

/// Returns `true` if `epoch` is so far ahead of `copy` that only an acquisition can have proposed
/// it.
///
/// A formation that begins without an acquisition must not build on such an epoch. It would pass
/// for the taker's successor, and overwrite the taker's writes in the store.
pub(crate) const fn is_epoch_of_acquisition(epoch: u64, copy: FormationId) -> bool {
    // Half, because the copy may have gone through recoveries that the taker has not seen.
    epoch.saturating_sub(copy.epoch) > SKIPPED_EPOCHS / 2
}

/// Returns the highest epoch that may have begun in the tenure of `copy`.
pub(crate) fn last_epoch_in_tenure(view: &View, copy: FormationId) -> u64 {
    let later = view.formations().filter(|it| it.follows(copy));
    later
        .map(|it| it.epoch)
        .filter(|it| !is_epoch_of_acquisition(*it, copy))
        .fold(copy.epoch, u64::max)
}

/// Chooses the newest copy and the node that continues from it, alike on all nodes.
fn choose_owner<'a>(
    view: &'a View,
    store: &'a StoreView<'_>,
    head: &Head,
) -> Option<(&'a Peer, &'a Record)> {
    let may_lead =
        |it: &Peer| it.report.may_bootstrap || it.report.may_vote && it.report.is_current;
    view.peers().find(|it| may_lead(it))?;
    let mut copies = Vec::new();
    // A running member keeps its turn, and so does a journal on a machine that is there to stay.
    let is_passed_over = |peer: &Peer| {
        let drops_journals = store.seeds.has_platform_name && store.seeds.have_journals_had_time;
        let is_kept = |it: &Record| !(drops_journals && it.is_stored());
        store.is_overdue()
            && peer.report.awaits_lapse
            && !view.is_forced
            && !peer.copies().any(is_kept)
    };
    for peer in view.peers().filter(|it| it.report.leader.is_none() && !is_passed_over(it)) {
        let own = peer.copies().filter(|it| it.formation().branch() == head.tenure.branch());
        let stored = store.copy.iter().filter(|_| peer.report.ticket.is_some());
        copies.extend(own.chain(stored).map(|copy| (peer, copy)));
    }
    let top = newest(copies.iter().map(|it| it.1).chain(&store.copy))?;
    copies.into_iter().filter(|it| it.1.compare(top).is_eq()).max_by_key(|(peer, copy)| {
        (
            peer.report.ticket.map(|it| head.ticket_list.contains(&it)),
            peer.report.may_vote,
            Some(*copy) != store.copy.as_ref(),
            copy.kind == Kind::Log,
            Reverse(peer.node),
        )
    })
}

/// Returns `true` if `copy` provably has every acknowledged write of the head's tenure.
pub(crate) fn is_complete(view: &View, head: &Head, copy: &Record) -> bool {
    if head.hold == Hold::Released {
        return copy.compare(&head.chain.record()).is_ge();
    }
    copy.formation() == head.history.formation && view.has_half_of_votes(copy, |_| true)
}
