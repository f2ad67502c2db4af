//! Finds the cluster for a node that is not part of gossip and has no leader: one that has just
//! started, or one without a copy of the state (a light node) that has lost contact.
//!
//! The node asks a few addresses at a time which role it should take. If none knows, the nodes join
//! gossip by themselves one after another, so that the first can direct the others. Invariant: a
//! light node with a leader asks nobody.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_base::ordered::{ColdSort, OrdSet};
use quorate_base::time::{beat, timeouts};
use quorate_cluster::{Advice, Directions};
use tokio::time::{Instant, sleep, sleep_until};

use super::seeds::{self, Contact, DialOutcome, Origin, SeedTable};
use super::{Fleet, dns};
use crate::node::monitoring::operator::OPERATOR_NAME;

/// Time without a leader after which a light node begins to ask.
const ORPHAN_DELAY: Duration = Duration::from_millis(1_500);
const RESOLVE_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The pauses after the advice to wait, and after the advice to attach.
const WAIT_INTERVAL: Duration = timeouts::RETRY_INTERVAL.saturating_mul(5);
const ATTACH_INTERVAL: Duration = timeouts::CALL_TIMEOUT;
/// How long after that pause the advice keeps this node from joining gossip by itself.
const ADVICE_TTL: Duration = timeouts::MEETING_TIME;
/// For this long, a node with more than [`FEW_ADDRESSES`] asks only one in each round.
const START_PERIOD: Duration = timeouts::MEETING_TIME;
const FEW_ADDRESSES: usize = 8;
/// A round that begins this late shows that the machine is busy.
const LATE_AFTER: Duration = Duration::from_millis(20);
const GUIDED_ROUNDS: usize = 8;
/// Extra delay, for each node ranked ahead, before a node joins gossip by itself.
const RANK_DELAY: Duration = timeouts::RETRY_INTERVAL.saturating_mul(2);
/// Number of addresses that are asked in each round, because they are the first to gossip.
const FIRST_ADDRESSES: usize = 3;
/// For this long, a busy node counts as one that will give advice.
const BUSY_PERIOD: Duration = timeouts::SILENCE_TIMEOUT.saturating_mul(2);
const IN_FLIGHT_MAX: usize = 16;

/// Searches whenever the node has no leader, until it leaves.
pub(super) async fn run(fleet: &Fleet) {
    let consensus = &fleet.consensus;
    let is_lost = || consensus.leader_overdue() > stretched(fleet, ORPHAN_DELAY);
    let wait_until = async |wanted: bool| {
        while is_lost() != wanted {
            beat::next(timeouts::IDLE_INTERVAL).await;
        }
    };
    let work = async {
        loop {
            *fleet.contacts.lock() = SeedTable::default();
            *fleet.problems.bootstrap.lock() = None;
            wait_until(true).await;
            tokio::select! {
                biased;
                () = wait_until(false) => {}
                () = dns::run(fleet) => {}
                () = search(fleet) => {}
            }
        }
    };
    fleet.life.run_until_end(work).await;
}

fn stretched(fleet: &Fleet, time: Duration) -> Duration {
    time.saturating_mul(fleet.transport.load().slowdown())
}

/// The progress of one search.
struct Search<'a> {
    fleet: &'a Fleet,
    started: Instant,
    knows_state: bool,
    in_flight: OrdSet<SocketAddr>,
    /// Number of addresses that returned no advice. Selects the next address.
    misses: usize,
    /// The address whose advice this node follows, and how often it was asked in a row.
    guide: Option<(SocketAddr, usize)>,
    /// The address that the reported problem names as the one that makes this node wait.
    awaited: Option<SocketAddr>,
    /// The start of the current period without advice. May be in the future.
    quiet_since: Instant,
    next_round: Instant,
}

async fn search(fleet: &Fleet) {
    while fleet.contacts.lock().resolved.is_none() {
        sleep(RESOLVE_POLL_INTERVAL).await;
    }
    let consensus = &fleet.consensus;
    let now = Instant::now();
    let gateway = consensus.gateway().borrow().filter(|_| consensus.is_attached());
    let mut search = Search {
        fleet,
        started: now,
        knows_state: consensus.remembered_index() > 0,
        in_flight: OrdSet::new(),
        misses: 0,
        guide: gateway.map(|it| (it.address, 0)),
        awaited: None,
        quiet_since: now,
        next_round: now,
    };
    let mut calls = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some((address, (outcome, directions))) = calls.next() => {
                search.finish_call(address, outcome, directions);
            }
            () = sleep_until(search.next_round) => for address in search.begin_round() {
                calls.push(async move { (address, seeds::dial(fleet, address).await) });
            },
        }
    }
}

impl Search<'_> {
    fn finish_call(
        &mut self,
        address: SocketAddr,
        outcome: DialOutcome,
        directions: Option<Directions>,
    ) {
        let fleet = self.fleet;
        let age = self.started.elapsed();
        self.in_flight.remove(&address);
        let is_busy = outcome == DialOutcome::Busy && age < stretched(fleet, BUSY_PERIOD);
        // A seed that has just started will soon have advice, and asking it again costs no handshake.
        let is_early = outcome.has_answered() && age < stretched(fleet, START_PERIOD);
        let advice = record_answer(fleet, address, outcome, directions);
        self.report_wait(address, advice);
        let pause = match advice {
            Advice::Attach => ATTACH_INTERVAL,
            Advice::Wait | Advice::Follow => WAIT_INTERVAL,
            Advice::None if is_busy => timeouts::RETRY_INTERVAL * 2,
            Advice::None => {
                self.guide.take_if(|(guide, _)| *guide == address);
                self.misses += usize::from(!is_early);
                return;
            }
        };
        self.next_round = Instant::now() + stretched(fleet, pause);
        self.quiet_since = self.next_round + stretched(fleet, ADVICE_TTL);
        self.guide = self.guide.filter(|(guide, _)| *guide == address).or(Some((address, 0)));
    }

    /// Reports that a new node has long been told to wait. Only the nodes in gossip know the cause,
    /// so the report names one of them, until that one gives other advice or none.
    fn report_wait(&mut self, address: SocketAddr, advice: Advice) {
        let waits = advice == Advice::Wait && self.fleet.life.is_before_ready();
        let is_overdue = self.started.elapsed() >= timeouts::SILENCE_TIMEOUT;
        let mut problem = self.fleet.problems.bootstrap.lock();
        if waits && is_overdue && problem.is_none() {
            self.awaited = Some(address);
            *problem = Some(format!(
                "this node waits for a cluster with a leader. The log of the node at {address} says why there is none, and whether to run `quorate recover`"
            ));
        } else if !waits && self.awaited.take_if(|it| *it == address).is_some() {
            *problem = None;
        }
    }

    /// Returns the addresses to ask now, and joins gossip if nobody has advice.
    fn begin_round(&mut self) -> Vec<SocketAddr> {
        let fleet = self.fleet;
        let is_late =
            self.next_round.elapsed() > LATE_AFTER || fleet.transport.load().pressure() > 0;
        self.next_round = Instant::now() + stretched(fleet, timeouts::RETRY_INTERVAL);
        // On a busy machine, each further handshake would only delay the first.
        if is_late && !self.in_flight.is_empty() {
            return Vec::new();
        }
        let (known, patience) = survey_contacts(fleet, self.knows_state);
        if patience.is_some_and(|it| self.quiet_since.elapsed() >= stretched(fleet, it)) {
            fleet.consensus.follow();
        }
        let mut addresses = Vec::new();
        if let Some((guide, rounds)) = &mut self.guide {
            addresses.push(*guide);
            *rounds += 1;
        }
        // Ask others now and then, because the guide may be on the wrong side of a cut.
        let is_guided = self.guide.is_some_and(|(_, rounds)| rounds % GUIDED_ROUNDS != 0);
        if !is_guided {
            let age = self.started.elapsed();
            let is_wide = !is_late
                && self.guide.is_none()
                && (age >= START_PERIOD
                    || age >= timeouts::RETRY_INTERVAL && known.len() <= FEW_ADDRESSES);
            self.misses +=
                usize::from(is_wide || self.guide.is_some() || !self.in_flight.is_empty());
            let contacts = &mut fleet.contacts.lock().contacts;
            for (address, origin) in
                self.picks(known.len(), is_wide).into_iter().filter_map(|at| known.get(at))
            {
                contacts.entry(*address).or_insert_with(|| Contact::new(origin.clone()));
                addresses.push(*address);
            }
            // A cluster whose seeds are gone still dials the addresses that it has known.
            let callers = if is_wide || self.misses > FIRST_ADDRESSES {
                fleet.transport.callers()
            } else {
                Vec::new()
            };
            let caller = self.misses.checked_rem(callers.len()).and_then(|at| callers.get(at));
            addresses.extend(
                caller.filter(|(it, _)| it.name != OPERATOR_NAME).map(|(it, _)| it.address),
            );
        }
        addresses.retain(|it| self.in_flight.len() < IN_FLIGHT_MAX && self.in_flight.insert(*it));
        addresses
    }

    /// Returns the positions of the addresses to ask, out of `count`.
    fn picks(&self, count: usize, is_wide: bool) -> Vec<usize> {
        let first = FIRST_ADDRESSES.min(count);
        let among =
            |count: usize, step: usize| (spread(self.fleet, count) + step).checked_rem(count);
        if is_wide {
            return (0..first)
                .chain((0..2).filter_map(|it| among(count, self.misses * 2 + it)))
                .collect();
        }
        let is_first = self.misses < first * 2 || self.misses.is_multiple_of(2);
        Vec::from_iter(if is_first {
            among(first, self.misses)
        } else {
            among(count, self.misses / 2)
        })
    }
}

/// Acts on an answer, and keeps its outcome for the report of problems.
fn record_answer(
    fleet: &Fleet,
    address: SocketAddr,
    outcome: DialOutcome,
    directions: Option<Directions>,
) -> Advice {
    let advice = directions.as_ref().map_or(Advice::None, |it| fleet.consensus.take_directions(it));
    if let Some(contact) = fleet.contacts.lock().contacts.get_mut(&address) {
        contact.record(outcome);
    }
    advice
}

/// Returns the known addresses, seeds first, and after how long without advice this node joins
/// gossip by itself.
fn survey_contacts(
    fleet: &Fleet,
    knows_state: bool,
) -> (Vec<(SocketAddr, Origin)>, Option<Duration>) {
    let local = fleet.address();
    let consensus = &fleet.consensus;
    let (replicas, _) = consensus.meeting_points();
    let SeedTable { contacts, resolved, is_seed, .. } = &mut *fleet.contacts.lock();
    let mut known: Vec<_> =
        resolved.iter().flatten().map(|(address, origin)| (*address, origin.clone())).collect();
    known.cold_sort_by_key(|(address, origin)| (!matches!(origin, Origin::Seed(_)), *address));
    contacts.retain(|address, _| resolved.as_ref().is_some_and(|it| it.contains_key(address)));
    let is_local = |address: SocketAddr| {
        address == local
            || contacts.get(&address).is_some_and(|it| it.outcome == DialOutcome::ThisNode)
    };
    let before = known.iter().take_while(|(address, _)| !is_local(*address));
    let rank = before.filter(|(address, _)| !replicas.contains(address)).count();
    let is_on_seed = *is_seed && !local.ip().is_loopback()
        || known.iter().any(|(it, origin)| {
            matches!(origin, Origin::Seed(_)) && (it.ip() == local.ip() || is_local(*it))
        });
    // A node that can neither bootstrap nor offer a state gains nothing from gossiping alone.
    let patience = (is_on_seed || knows_state).then(|| {
        // Spread the nodes that are not in their own list, or all of them would begin at once.
        let is_listed = is_on_seed || consensus.meeting_points().1.contains(&local);
        let crowd = if is_listed { 0 } else { (consensus.sessions().borrow().len() / 16).max(4) };
        timeouts::RETRY_INTERVAL
            + RANK_DELAY * u32::try_from(rank + spread(fleet, crowd + 1)).unwrap_or(u32::MAX)
    });
    known.retain(|(address, _)| !is_local(*address));
    (known, patience)
}

/// Returns the node id modulo `count`, so that nodes tend to make different choices.
fn spread(fleet: &Fleet, count: usize) -> usize {
    usize::try_from(fleet.id.as_u64().checked_rem(count as u64).unwrap_or(0)).unwrap_or(0)
}
