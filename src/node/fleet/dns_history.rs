//! Remembers which addresses the cluster's DNS name has *listed*, that is, resolved to, and which
//! it has dropped. This applies to a URL with exactly one name. There is no I/O here.
//!
//! A hosting platform often ends an old container without notice. It shares no disk and no kernel
//! with the new one, so no lock file proves the death. Without a store's lease, only DNS shows that
//! end, so the survivors use it to decide whether they may stop waiting
//! (`src/cluster/recovery/machine/decision/removal.rs`). The price is a halt of some seconds, and
//! the assumptions below.
//!
//! Invariant: an address is dropped only by answers that list this node. [`DnsHistory::view`] has
//! the whole rule.
//!
//! # Assumptions about DNS
//!
//! 1. DNS drops an address only when the platform has ended that container, and does not list it
//!    again for the same process. A network partition alone does not change the list.
//! 2. An answer may be late, empty or missing, but it is never partial. After a newer answer, a
//!    cache may still give an older one, but only for 10 s if the survivors have half of the votes,
//!    and for 30 s if they have fewer.
//! 3. When a machine is suspended, one of its clocks shows that within 2 s after it wakes.
//!    Otherwise two machines that are suspended in turns can each serve without the other's writes.
//!
//! With two voters, the first assumption can be weaker: the platform may drop a container that is
//! still running. That container cannot commit alone, and the survivor waits until its read lease
//! has ended. Two sides could then serve only if each saw itself listed and the other dropped, as
//! when DNS drops them in turns during one partition.
//!
//! `docs/reference/guarantees.md` says where the assumptions hold, and what a violation costs.

use std::net::IpAddr;
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_base::time::timeouts;
use quorate_cluster::DnsView;
use tokio::time::Instant;

/// Resolvers cut an answer after eight addresses, so one of that length may omit some.
const ANSWER_LEN_MAX: usize = 7;
/// How long an address must be omitted, and the longest gap between the lookups that show it.
const OMISSION_TIME: Duration = timeouts::MEETING_TIME;
/// How long a container may take from its listing to its session.
pub(super) const START_TIME: Duration = Duration::from_secs(600);
/// The most addresses to remember after they were last listed.
const OMITTED_MAX: usize = 256;

/// How this node has seen an address listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Sighting {
    #[default]
    None,
    /// Not yet, but a node has run there so briefly that a cache may have hidden its listing.
    Expected,
    /// Before its own address was, as where DNS lists only healthy containers.
    Early,
    /// In one answer with its own address.
    Together,
}

#[derive(Debug, Default)]
struct Entry {
    /// When the present or last listing began, or was expected. `None` if that was before the first
    /// answer.
    listed_at: Option<Instant>,
    is_listed: bool,
    sighting: Sighting,
    /// Since when each lookup has shown that the address is gone.
    omitted_since: Option<Instant>,
    /// Whether a node at the address has had a session during this listing.
    has_joined: bool,
}

#[derive(Debug, Default)]
pub(super) struct DnsHistory {
    entries: OrdMap<IpAddr, Entry>,
    known_nodes: OrdSet<NodeId>,
    has_answer: bool,
    was_listed: bool,
    /// Whether the last answer was whole, and listed this node.
    is_conclusive: bool,
    /// When the last lookup began, if it had such an answer.
    conclusive_at: Option<Instant>,
}

impl DnsHistory {
    /// Records a lookup that began at `now`. `answer` is `None` if the name did not resolve.
    pub(super) fn record(&mut self, now: Instant, own: IpAddr, answer: Option<&[IpAddr]>) {
        if self.conclusive_at.take().is_none_or(|last| now - last > OMISSION_TIME) {
            self.entries.values_mut().for_each(|entry| entry.omitted_since = None);
        }
        let Some(answer) = answer else { return };
        let is_first = !std::mem::replace(&mut self.has_answer, true);
        let lists_own = answer.contains(&own);
        self.was_listed |= lists_own;
        self.is_conclusive = lists_own && answer.len() <= ANSWER_LEN_MAX;
        self.conclusive_at = self.is_conclusive.then_some(now);
        for address in answer.iter().filter(|it| **it != own) {
            self.entries.entry(*address).or_default();
        }
        let answer: OrdSet<_> = answer.iter().collect();
        for (address, entry) in self.entries.iter_mut() {
            let is_listed = answer.contains(&address);
            if std::mem::replace(&mut entry.is_listed, is_listed) != is_listed {
                entry.has_joined = false;
                entry.listed_at =
                    if is_listed { (!is_first).then_some(now) } else { entry.listed_at };
            }
            entry.sighting = match entry.sighting {
                _ if is_listed && lists_own => Sighting::Together,
                _ if is_listed && !self.was_listed => Sighting::Early,
                // The name may give its addresses in turns.
                Sighting::Early if self.was_listed && !lists_own => Sighting::None,
                Sighting::Expected if is_listed => Sighting::None,
                Sighting::None | Sighting::Expected | Sighting::Early | Sighting::Together => {
                    entry.sighting
                }
            };
            if entry.sighting == Sighting::Expected && !self.was_listed {
                // The answer may still be older than both nodes.
                entry.listed_at = Some(now);
            }
            let is_gone = self.is_conclusive && !is_listed && entry.sighting != Sighting::None;
            entry.omitted_since = is_gone.then(|| entry.omitted_since.unwrap_or(now));
        }
        self.forget_oldest();
    }

    fn forget_oldest(&mut self) {
        let omitted = self.entries.iter().filter(|(_, entry)| !entry.is_listed);
        let omitted: OrdSet<_> = omitted.map(|(address, it)| (it.listed_at, *address)).collect();
        for (_, address) in omitted.iter().take(omitted.len().saturating_sub(OMITTED_MAX)) {
            self.entries.remove(address);
        }
    }

    /// Records the nodes that gossip knows at other addresses, and whether it hears each. What was
    /// seen of an address before a new node got it says nothing about that node.
    pub(super) fn meet(&mut self, now: Instant, nodes: &[(NodeId, IpAddr, bool)]) {
        if !self.has_answer {
            return;
        }
        for (node, address, is_heard) in nodes {
            let entry = self.entries.entry(*address).or_default();
            let is_overdue = entry.listed_at.is_some_and(|at| now - at >= DnsView::CACHE_TIME_MAX);
            if !entry.is_listed && !self.known_nodes.contains(node) {
                *entry = Entry {
                    listed_at: Some(now),
                    sighting: Sighting::Expected,
                    ..Entry::default()
                };
            } else if entry.sighting == Sighting::Expected && *is_heard && is_overdue {
                // It runs outside the name.
                (entry.sighting, entry.omitted_since) = (Sighting::None, None);
            }
        }
        self.known_nodes = nodes.iter().map(|(node, ..)| *node).collect();
        self.forget_oldest();
    }

    /// Records that a node at `address` has a session.
    pub(super) fn record_session(&mut self, address: IpAddr) {
        if let Some(entry) = self.entries.get_mut(&address) {
            entry.has_joined = true;
        }
    }

    /// Returns the addresses of containers that are still starting.
    ///
    /// Without a health check, a platform signals the old container while the new one is still
    /// loading. So the last node of a fleet without a store or a data folder keeps serving while
    /// there is such an address (`src/cluster/voters/reasons_to_stay.rs`). If that container never
    /// joins, the platform's kill or [`START_TIME`] ends the wait.
    pub(super) fn starting(&self, now: Instant) -> Vec<IpAddr> {
        let is_new = |entry: &Entry| entry.listed_at.is_some_and(|at| now - at < START_TIME);
        let all =
            self.entries.iter().filter(|(_, it)| it.is_listed && !it.has_joined && is_new(it));
        all.map(|(address, _)| *address).collect()
    }

    /// Returns the addresses whose end DNS would show, with `own`. Empty if it would show none.
    pub(super) fn watched(&self, own: IpAddr) -> Vec<IpAddr> {
        let others =
            self.entries.iter().filter(|(_, it)| it.is_listed).map(|(address, _)| *address);
        others.chain([own]).filter(|_| self.is_conclusive).collect()
    }

    /// Returns what a recovery may rely on at `now`.
    ///
    /// An address counts as *dropped* when all of this has held for [`OMISSION_TIME`]:
    ///
    /// 1. This node has seen the address listed, either together with its own, or before its own
    ///    was first listed. A sighting from before the present node got the address does not count.
    /// 2. The name lists this node's own address, and not that one.
    /// 3. The answer has at most [`ANSWER_LEN_MAX`] addresses, so it is not cut short.
    ///
    /// An empty answer and a failed lookup therefore drop nothing. `bootstrap.rs` also exempts the
    /// addresses that the URL itself names.
    ///
    /// A cache can hide a container's whole life. So the first condition is waived after
    /// [`DnsView::CACHE_TIME_MAX`] for a node that has fallen silent by then, provided that DNS has
    /// dropped some other address. That time counts from when the two nodes met, or from this
    /// node's own listing if that is later.
    pub(super) fn view(&self, now: Instant, own: IpAddr) -> DnsView {
        let Some(last) = self.conclusive_at.filter(|at| now - *at <= OMISSION_TIME) else {
            return DnsView::default();
        };
        let is_dropped = |it: &Entry| it.omitted_since.is_some_and(|at| last - at >= OMISSION_TIME);
        let age = |it: &Entry| it.listed_at.map_or(Duration::MAX, |at| last - at);
        let was_seen = |it: &Entry| it.sighting != Sighting::Expected;
        // A name that never drops an address may be a fixed list of only some machines.
        let has_changed = self.entries.values().any(|it| is_dropped(it) && was_seen(it));
        let counts = |it: &Entry| was_seen(it) || has_changed && age(it) >= DnsView::CACHE_TIME_MAX;
        let dropped = self.entries.iter().filter(|(_, it)| is_dropped(it) && counts(it));
        let dropped = dropped.map(|(address, entry)| (*address, age(entry))).collect();
        let unseen = self.entries.iter().filter(|(_, it)| is_dropped(it) && !was_seen(it));
        let unseen = unseen.map(|(address, _)| *address).collect();
        DnsView { listed: self.watched(own), dropped, unseen, ..DnsView::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: u8 = 1;

    fn ip(number: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, number])
    }

    /// A listing that gets one lookup each second. An empty answer stands for a failure.
    struct Lookups {
        dns_history: DnsHistory,
        now: Instant,
    }

    impl Lookups {
        fn new() -> Self {
            Self { dns_history: DnsHistory::default(), now: Instant::now() }
        }

        fn repeat(&mut self, times: usize, answer: &[u8]) -> &mut Self {
            let answer = Vec::from_iter(answer.iter().copied().map(ip));
            for _ in 0..times {
                self.now += Duration::from_secs(1);
                let answer = Some(answer.as_slice()).filter(|it| !it.is_empty());
                self.dns_history.record(self.now, ip(OWN), answer);
            }
            self
        }

        fn meet(&mut self, node: u64, address: u8, is_heard: bool) -> &mut Self {
            self.dns_history.meet(self.now, &[(NodeId::from_random(node), ip(address), is_heard)]);
            self
        }

        fn dropped(&self) -> Vec<IpAddr> {
            self.dns_history.view(self.now, ip(OWN)).dropped.into_iter().map(|it| it.0).collect()
        }
    }

    #[test]
    fn an_address_is_dropped_after_two_seconds_of_lookups_without_it() {
        let mut lookups = Lookups::new();
        assert!(lookups.repeat(1, &[1, 2]).repeat(2, &[1]).dropped().is_empty());
        assert_eq!(lookups.repeat(1, &[1]).dropped(), [ip(2)]);
        lookups.now += Duration::from_secs(3);
        assert!(lookups.dropped().is_empty(), "the last lookup is too old");
        assert!(lookups.repeat(2, &[1]).dropped().is_empty(), "there was a gap");
        assert!(lookups.repeat(1, &[1, 2]).repeat(1, &[1]).dropped().is_empty());
    }

    #[test]
    fn a_doubtful_answer_drops_nothing() {
        for answer in [&[][..], &[3], &[1, 3, 4, 5, 6, 7, 8, 9]] {
            let dropped = Lookups::new().repeat(1, &[1, 2]).repeat(9, answer).dropped();
            assert!(dropped.is_empty(), "{answer:?}");
        }
    }

    #[test]
    fn a_name_may_switch_to_this_node_but_not_list_its_addresses_in_turns() {
        let mut lookups = Lookups::new();
        assert_eq!(lookups.repeat(1, &[2]).repeat(3, &[1]).dropped(), [ip(2)]);
        assert!(lookups.repeat(1, &[2]).repeat(9, &[1]).dropped().is_empty());
    }

    #[test]
    fn a_dropped_address_comes_with_the_age_of_its_listing() {
        let mut lookups = Lookups::new();
        lookups.repeat(1, &[1, 2]).repeat(1, &[1, 2, 3]).repeat(3, &[1]);
        let dropped = lookups.dns_history.view(lookups.now, ip(OWN)).dropped;
        assert_eq!(dropped, [(ip(2), Duration::MAX), (ip(3), Duration::from_secs(3))]);
    }

    #[test]
    fn a_new_node_does_not_inherit_the_end_of_its_address() {
        let mut lookups = Lookups::new();
        lookups.repeat(1, &[1, 2]).meet(1, 2, true);
        lookups.repeat(3, &[1]).meet(1, 2, false);
        assert_eq!(lookups.dropped(), [ip(2)]);
        lookups.meet(2, 2, true);
        assert!(lookups.repeat(9, &[1]).dropped().is_empty());
    }

    #[test]
    fn a_node_that_came_and_went_behind_a_cache_is_dropped_once_that_has_expired() {
        let mut lookups = Lookups::new();
        lookups.repeat(1, &[2]).meet(1, 3, true).repeat(60, &[2]).meet(1, 3, true);
        assert_eq!(lookups.repeat(29, &[1]).dropped(), [ip(2)]);
        assert_eq!(lookups.repeat(1, &[1]).meet(1, 3, false).dropped(), [ip(2), ip(3)]);
    }

    #[test]
    fn a_node_outside_the_name_is_not_dropped() {
        let mut lookups = Lookups::new();
        lookups.repeat(1, &[1, 2]).meet(1, 3, true);
        assert!(lookups.repeat(60, &[1, 2]).dropped().is_empty(), "the name has not changed");
        assert_eq!(lookups.meet(1, 3, true).repeat(60, &[1]).dropped(), [ip(2)]);
    }

    #[test]
    fn a_container_is_starting_from_its_listing_to_its_session() {
        let mut lookups = Lookups::new();
        let starting = |it: &Lookups| it.dns_history.starting(it.now);
        assert!(starting(lookups.repeat(1, &[1, 2])).is_empty(), "it was there first");
        assert_eq!(starting(lookups.repeat(1, &[2, 3])), [ip(3)]);
        lookups.dns_history.record_session(ip(3));
        assert!(starting(lookups.repeat(1, &[]).repeat(1, &[3])).is_empty());
        assert_eq!(starting(lookups.repeat(1, &[1]).repeat(1, &[1, 3])), [ip(3)]);
        assert!(starting(lookups.repeat(600, &[1, 3])).is_empty());
    }
}
