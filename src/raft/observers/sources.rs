//! Spreads the work of relaying the log to observers, which have no vote. Decides which nodes an
//! observer tries as its *source*, in which order, and which followers a source accepts.
//!
//! Pure functions. Invariants: the leader is tried last unless it is the only voter; nodes that see
//! the same voters spread evenly over them.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::ordered::ColdSort;

use crate::replica::wire::Urgency;

/// Maximum length of a chain of observers.
pub(crate) const DEPTH_MAX: u8 = 8;
/// Maximum number of observers tried in one round.
const FALLBACKS_MAX: usize = 16;
/// A source is stale after this many election timeouts without a leader. A failover takes about two
/// timeouts.
const STALE_ELECTIONS: u32 = 6;
/// A voter follows a source after this many election timeouts without a leader.
const LEADERLESS_ELECTIONS: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) source: NodeId,
    pub(crate) urgency: Urgency,
}

/// An observer's view of its possible sources.
#[derive(Clone, Debug, Default)]
pub(crate) struct Candidates {
    pub(crate) me: NodeId,
    pub(crate) leader: Option<NodeId>,
    pub(crate) voters: BTreeSet<NodeId>,
    /// Other known nodes, whatever their role.
    pub(crate) others: BTreeSet<NodeId>,
    /// The source that was just lost.
    pub(crate) lost: Option<NodeId>,
    /// Nodes known to be in another region.
    pub(crate) far: BTreeSet<NodeId>,
    /// Nodes with a session that are known to be in this region.
    pub close: BTreeSet<NodeId>,
    /// Connected nodes. Tried first, since dialing a dead node costs a one-second timeout.
    pub(crate) linked: BTreeSet<NodeId>,
}

impl Candidates {
    /// Returns `true` if this node is connected to one of its possible sources.
    pub(crate) fn has_linked_source(&self) -> bool {
        self.voters.union(&self.others).any(|id| self.linked.contains(id))
    }

    /// Returns `true` if this node is connected to the source that it would try first.
    pub(crate) fn is_first_linked(&self) -> bool {
        attempts(self).first().is_some_and(|attempt| self.linked.contains(&attempt.source))
    }
}

/// Returns the preferred sources in this region: non-leading voters, or else the observers with the
/// lowest ids. The lowest follows a remote voter, so the log crosses regions only once.
pub(crate) fn regional(view: &Candidates) -> Vec<NodeId> {
    let is_eligible = |id: &&NodeId| view.leader != Some(**id) && view.lost != Some(**id);
    let voters: Vec<_> =
        view.close.intersection(&view.voters).filter(is_eligible).copied().collect();
    if !voters.is_empty() || view.voters.is_disjoint(&view.far) {
        return voters;
    }
    view.close.iter().filter(is_eligible).filter(|id| **id < view.me).take(2).copied().collect()
}

/// Returns the sources to try, in order of preference.
///
/// A source can appear several times, with rising urgency. Voters refuse an ordinary request beyond
/// their fair share, which spreads the followers. The later attempts make sure that this alone
/// leaves no node without a source.
pub(crate) fn attempts(view: &Candidates) -> Vec<Attempt> {
    let is_sole = |id: &NodeId| view.voters.len() == 1 && view.voters.contains(id);
    let leads = |id: &NodeId| view.leader == Some(*id) && !is_sole(id);
    let ranked = |ids: Vec<NodeId>| {
        let mut ids: Vec<_> = ids.into_iter().filter(|id| *id != view.me).collect();
        ids.cold_sort_by_key(|id| {
            (view.lost == Some(*id), view.far.contains(id), rank(view.me, *id))
        });
        ids
    };
    let linked_first = |ids: Vec<NodeId>| {
        let mut ids = ranked(ids);
        ids.cold_sort_by_key(|id| (view.lost == Some(*id), !view.linked.contains(id)));
        ids
    };
    let known: Vec<_> = view.voters.iter().copied().filter(|id| !leads(id)).collect();
    let rest = view.others.difference(&view.voters).copied();
    let (preferred, mut fallbacks) =
        if known.iter().all(|id| *id == view.me) && view.leader.is_none() {
            (linked_first(rest.collect()), Vec::new())
        } else {
            (ranked(known), linked_first(rest.filter(|id| !leads(id)).collect()))
        };
    fallbacks.truncate(FALLBACKS_MAX);
    let leader = view.leader.filter(|id| leads(id) && *id != view.me);
    let ask = |ids: &[NodeId], urgency| {
        let attempt = move |source: &NodeId| Attempt { source: *source, urgency };
        ids.iter().map(attempt).collect::<Vec<_>>()
    };
    let closer = if view.far.is_empty() { Vec::new() } else { regional(view) };
    debug_assert!(
        !closer.iter().chain(&preferred).chain(&fallbacks).any(leads),
        "the leader must be asked only as a last resort"
    );
    [
        ask(&closer, Urgency::Crowded),
        ask(&preferred, Urgency::Ordinary),
        ask(&preferred, Urgency::Crowded),
        ask(&fallbacks, Urgency::Crowded),
        ask(leader.as_slice(), Urgency::Last),
        ask(&preferred, Urgency::Last),
        ask(&fallbacks, Urgency::Last),
    ]
    .concat()
}

/// Rendezvous hashing: each follower ranks the sources differently, so the followers of a failed
/// source spread over all others.
fn rank(me: NodeId, source: NodeId) -> u64 {
    // The finalizer of splitmix64, twice.
    let mix = |value: u64| {
        let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        value ^ (value >> 31)
    };
    mix(mix(me.as_u64()) ^ source.as_u64())
}

/// A source's role and load, which decide whether it accepts a follower.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SourceLoad {
    pub(crate) leads: bool,
    pub(crate) votes: bool,
    pub(crate) voters: usize,
    /// Number of non-voters with a session.
    pub(crate) observers: usize,
    pub(crate) followers: usize,
    pub(crate) followers_max: usize,
    pub(crate) leader_followers_max: usize,
    /// Number of hops from the source to a voter.
    pub(crate) depth: u8,
    /// Whether the source has had recent contact with a leader.
    pub(crate) is_fresh: bool,
    /// Whether the node that asks has no state yet, and that of the source is new enough for it.
    pub(crate) is_first_copy: bool,
}

/// Accepts one more follower, or returns the reason for refusing it.
pub(crate) fn admit(load: &SourceLoad, urgency: Urgency) -> Result<(), &'static str> {
    let SourceLoad { leads, votes, voters, followers, followers_max, .. } = *load;
    let relays = if leads || voters <= 1 { 1 } else { voters.saturating_sub(1) };
    let share = load.observers.saturating_add(1).div_ceil(relays);
    if followers >= followers_max {
        return Err("it feeds as many as it may");
    }
    if leads && voters > 1 && (urgency < Urgency::Last || followers >= load.leader_followers_max) {
        return Err("it leads, and others vote too");
    }
    if !load.is_fresh && urgency < Urgency::Last {
        return Err("it has not heard of a leader lately");
    }
    if votes && urgency == Urgency::Ordinary && followers >= share {
        return Err("it feeds its share");
    }
    // An observer without a source has unlimited depth, and may have the last copy. A node without
    // a state feeds nobody, so it cannot close a cycle.
    let is_rescue = load.is_first_copy && !load.is_fresh;
    if !votes && load.depth >= DEPTH_MAX && !is_rescue {
        return Err("too many observers follow each other");
    }
    if !votes && urgency == Urgency::Ordinary {
        return Err("it does not vote itself");
    }
    Ok(())
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RoleStatus {
    pub(crate) has_formation: bool,
    pub(crate) leads: bool,
    /// Whether this node has begun to transfer its leadership in the current term.
    pub(crate) is_handing_over: bool,
    pub(crate) votes: bool,
    /// Time since the last message from a leader or, on a leader, from a majority.
    pub(crate) silence: Duration,
    pub(crate) election_max: Duration,
}

/// Returns `true` for an observer, and for a voter that no leader has contacted for a while.
///
/// Such a voter may have been removed without receiving that entry. No leader contacts it then, so
/// it can learn of its removal only from a source. The same holds for a leader that is handing
/// over: it sends no more heartbeats, so no reply tells it of a later term.
pub(crate) fn must_follow(role: &RoleStatus) -> bool {
    let is_leaderless = role.silence > role.election_max.saturating_mul(LEADERLESS_ELECTIONS);
    let needs_source = if role.leads {
        role.is_handing_over && is_leaderless
    } else {
        !role.votes || is_leaderless
    };
    role.has_formation && needs_source
}

/// Returns how long a source may be without direct or relayed leader contact.
pub const fn stale_after(election_max: Duration) -> Duration {
    election_max.saturating_mul(STALE_ELECTIONS)
}

pub(crate) fn should_offload_leader(source: NodeId, leader: Option<NodeId>, voters: usize) -> bool {
    leader == Some(source) && voters > 1
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn id(number: u64) -> NodeId {
        NodeId::from_random(number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn candidates(me: u64, leader: u64, voters: &[u64], others: &[u64]) -> Candidates {
        Candidates {
            me: id(me),
            leader: Some(id(leader)),
            voters: voters.iter().map(|n| id(*n)).collect(),
            others: others.iter().map(|n| id(*n)).collect(),
            ..Candidates::default()
        }
    }

    #[test]
    fn a_far_region_is_fed_through_one_of_its_observers() {
        let mut region = [7, 8, 9];
        region.sort_by_key(|number| id(*number));
        let first = |me: u64| {
            let close = region.iter().filter(|it| **it != me).map(|it| id(*it)).collect();
            let far = [1, 2, 3].map(id).into();
            attempts(&Candidates { close, far, ..candidates(me, 1, &[1, 2, 3], &region) })[0].source
        };
        assert!([id(2), id(3)].contains(&first(region[0])));
        assert_eq!([first(region[1]), first(region[2])], [id(region[0]); 2]);
    }

    #[test]
    fn the_leader_is_asked_after_all_other_voters_and_only_as_a_last_resort() {
        let order = attempts(&candidates(9, 1, &[1, 2, 3], &[7, 8]));
        let leader: Vec<_> = order.iter().filter(|a| a.source == id(1)).collect();
        assert_eq!(leader, [&Attempt { source: id(1), urgency: Urgency::Last }]);
        assert!(order.iter().take(4).all(|a| a.source == id(2) || a.source == id(3)));
        assert!(order.iter().all(|a| a.source != id(9)));
    }

    #[test]
    fn a_sole_voter_is_tried_although_it_leads() {
        let order = attempts(&candidates(9, 1, &[1], &[]));
        assert_eq!(order[0], Attempt { source: id(1), urgency: Urgency::Ordinary });
    }

    #[test]
    fn without_known_voters_all_nodes_are_tried() {
        let order = attempts(&Candidates { leader: None, ..candidates(9, 1, &[], &[1, 2]) });
        assert_eq!(order[0].urgency, Urgency::Ordinary);
        assert_eq!(order.iter().filter(|a| a.urgency == Urgency::Ordinary).count(), 2);
    }

    #[test]
    fn without_known_voters_connected_nodes_come_first() {
        let others: Vec<_> = (10..40).collect();
        for living in 10..40 {
            let linked = [id(living)].into();
            let order =
                attempts(&Candidates { leader: None, linked, ..candidates(9, 1, &[], &others) });
            assert_eq!(order[0].source, id(living));
        }
    }

    #[test]
    fn a_lost_source_is_tried_last_in_its_group() {
        let first = attempts(&candidates(9, 1, &[1, 2, 3, 4], &[]))[0].source;
        let again = Candidates { lost: Some(first), ..candidates(9, 1, &[1, 2, 3, 4], &[]) };
        assert_eq!(attempts(&again)[2].source, first);
    }

    #[test]
    fn many_followers_spread_over_the_voters() {
        let mut followers = BTreeMap::<NodeId, usize>::new();
        for number in 10..1010 {
            *followers
                .entry(attempts(&candidates(number, 1, &[1, 2, 3, 4, 5], &[]))[0].source)
                .or_default() += 1;
        }
        assert_eq!(followers.len(), 4);
        assert!(followers.values().all(|count| (200..300).contains(count)), "{followers:?}");
    }

    #[test]
    fn a_full_or_stale_source_refuses_followers() {
        let voter = SourceLoad {
            leads: false,
            votes: true,
            voters: 3,
            observers: 12,
            followers: 6,
            followers_max: 16,
            leader_followers_max: 2,
            depth: 0,
            is_fresh: true,
            is_first_copy: false,
        };
        assert!(admit(&voter, Urgency::Ordinary).is_ok());
        assert!(admit(&SourceLoad { followers: 7, ..voter }, Urgency::Ordinary).is_err());
        assert!(admit(&SourceLoad { followers: 7, ..voter }, Urgency::Crowded).is_ok());
        assert!(admit(&SourceLoad { followers: 16, ..voter }, Urgency::Last).is_err());
        assert!(admit(&SourceLoad { is_fresh: false, ..voter }, Urgency::Crowded).is_err());
        let leader = SourceLoad { leads: true, followers: 0, ..voter };
        assert!(admit(&leader, Urgency::Crowded).is_err());
        assert!(admit(&leader, Urgency::Last).is_ok());
        assert!(admit(&SourceLoad { followers: 2, ..leader }, Urgency::Last).is_err());
        assert!(admit(&SourceLoad { voters: 1, ..leader }, Urgency::Ordinary).is_ok());
        let observer = SourceLoad { votes: false, depth: 1, followers: 0, ..voter };
        assert!(admit(&observer, Urgency::Ordinary).is_err());
        assert!(admit(&observer, Urgency::Crowded).is_ok());
        assert!(admit(&SourceLoad { depth: DEPTH_MAX, ..observer }, Urgency::Last).is_err());
        let orphan = SourceLoad { depth: u8::MAX, is_fresh: false, ..observer };
        assert!(admit(&orphan, Urgency::Last).is_err());
        assert!(admit(&SourceLoad { is_first_copy: true, ..orphan }, Urgency::Crowded).is_err());
        assert!(admit(&SourceLoad { is_first_copy: true, ..orphan }, Urgency::Last).is_ok());
    }

    #[test]
    fn observers_and_leaderless_voters_must_follow() {
        let second = Duration::from_secs(1);
        let election_max = second / 4;
        let observer = RoleStatus {
            has_formation: true,
            leads: false,
            is_handing_over: false,
            votes: false,
            silence: Duration::ZERO,
            election_max,
        };
        assert!(must_follow(&observer));
        assert!(!must_follow(&RoleStatus { has_formation: false, ..observer }));
        assert!(!must_follow(&RoleStatus { leads: true, ..observer }));
        let voter = RoleStatus { votes: true, ..observer };
        assert!(!must_follow(&voter));
        assert!(must_follow(&RoleStatus { silence: second, ..voter }));
        let cut_off = RoleStatus { leads: true, silence: second, ..voter };
        assert!(!must_follow(&cut_off));
        let handing_over = RoleStatus { is_handing_over: true, ..cut_off };
        assert!(must_follow(&handing_over));
        assert!(!must_follow(&RoleStatus { silence: Duration::ZERO, ..handing_over }));
    }
}
