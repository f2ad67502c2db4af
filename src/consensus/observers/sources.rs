//! Decides which sources an observer tries, in which order, and which followers a source accepts.
//!
//! Pure functions. Invariants: the leader is tried last unless it is the only voter; nodes that see
//! the same voters spread evenly over them.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::consensus::replica::wire::Urgency;
use crate::ids::NodeId;

/// How many observers of other observers there may be in a row.
pub(crate) const DEPTH_MAX: u8 = 8;
/// How many observers are asked in one round.
const FAR_MAX: usize = 16;
/// How many times the longest election may pass without a word of a leader before a source counts as stale: a change of leader
/// takes about two of them.
const STALE_ELECTIONS: u32 = 6;
/// How many times the longest election a voter is without a leader before it follows others.
const ALONE_ELECTIONS: u32 = 3;

/// One source to ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) source: NodeId,
    pub(crate) urgency: Urgency,
}

/// What an observer knows of possible sources.
#[derive(Clone, Debug, Default)]
pub(crate) struct Field {
    pub(crate) me: NodeId,
    pub(crate) leader: Option<NodeId>,
    pub(crate) voters: BTreeSet<NodeId>,
    /// Nodes that do not vote, or of which it is not known.
    pub(crate) others: BTreeSet<NodeId>,
    /// The source that it has just lost.
    pub(crate) lost: Option<NodeId>,
    /// Those that are known to be in another region.
    pub(crate) far: BTreeSet<NodeId>,
    /// Those with a session that are known to be in this one.
    pub(crate) close: BTreeSet<NodeId>,
    /// Those to which a link is up. Each other one may be dead, and cost a second.
    pub(crate) linked: BTreeSet<NodeId>,
}

/// The sources in this region that are better than a far one: voters that do not lead, or else the observer with the lowest id. That one
/// follows a far voter, so that the log crosses the distance once.
pub(crate) fn closer(field: &Field) -> Vec<NodeId> {
    let feeds = |id: &&NodeId| field.leader != Some(**id) && field.lost != Some(**id);
    let voters: Vec<_> = field.close.intersection(&field.voters).filter(feeds).copied().collect();
    if !voters.is_empty() || field.voters.is_disjoint(&field.far) {
        return voters;
    }
    field.close.iter().filter(feeds).filter(|id| **id < field.me).take(2).copied().collect()
}

/// Gives whom to ask, in this order, until one takes this node on.
pub(crate) fn attempts(field: &Field) -> Vec<Attempt> {
    let is_sole = |id: &NodeId| field.voters.len() == 1 && field.voters.contains(id);
    let leads = |id: &NodeId| field.leader == Some(*id) && !is_sole(id);
    let ranked = |ids: Vec<NodeId>| {
        let mut ids: Vec<_> = ids.into_iter().filter(|id| *id != field.me).collect();
        ids.sort_by_key(|id| {
            (field.lost == Some(*id), field.far.contains(id), rank(field.me, *id))
        });
        ids
    };
    let linked_first = |ids: Vec<NodeId>| {
        let mut ids = ranked(ids);
        ids.sort_by_key(|id| (field.lost == Some(*id), !field.linked.contains(id)));
        ids
    };
    let known: Vec<_> = field.voters.iter().copied().filter(|id| !leads(id)).collect();
    let rest = field.others.difference(&field.voters).copied();
    let (near, mut far) = if known.iter().all(|id| *id == field.me) && field.leader.is_none() {
        (linked_first(rest.collect()), Vec::new())
    } else {
        (ranked(known), linked_first(rest.filter(|id| !leads(id)).collect()))
    };
    far.truncate(FAR_MAX);
    let leader = field.leader.filter(|id| leads(id) && *id != field.me);
    let ask = |ids: &[NodeId], urgency| {
        let attempt = move |source: &NodeId| Attempt { source: *source, urgency };
        ids.iter().map(attempt).collect::<Vec<_>>()
    };
    let closer = if field.far.is_empty() { Vec::new() } else { closer(field) };
    [
        ask(&closer, Urgency::Crowded),
        ask(&near, Urgency::Ordinary),
        ask(&near, Urgency::Crowded),
        ask(&far, Urgency::Crowded),
        ask(leader.as_slice(), Urgency::Last),
        ask(&near, Urgency::Last),
        ask(&far, Urgency::Last),
    ]
    .concat()
}

/// Rendezvous hashing: each follower has an order of its own, and the end of one source spreads its followers over all others.
fn rank(me: NodeId, source: NodeId) -> u64 {
    // The finalizer of splitmix64, twice.
    let mix = |value: u64| {
        let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        value ^ (value >> 31)
    };
    mix(mix(me.as_u64()) ^ source.as_u64())
}

/// A source as it is when a node asks it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Supplier {
    pub(crate) leads: bool,
    pub(crate) votes: bool,
    /// How many vote.
    pub(crate) voters: usize,
    /// How many nodes with a session do not vote.
    pub(crate) observers: usize,
    /// How many it feeds.
    pub(crate) fed: usize,
    pub(crate) fed_max: usize,
    pub(crate) fed_by_leader_max: usize,
    /// How many nodes stand between it and a voter, itself included.
    pub(crate) depth: u8,
    /// Whether it has heard of a leader lately.
    pub(crate) is_fresh: bool,
}

/// Tells whether a source takes one more follower, or why it does not.
pub(crate) fn admit(supplier: &Supplier, urgency: Urgency) -> Result<(), &'static str> {
    let Supplier { leads, votes, voters, fed, fed_max, .. } = *supplier;
    let feeders = if leads || voters <= 1 { 1 } else { voters.saturating_sub(1) };
    let share = supplier.observers.saturating_add(1).div_ceil(feeders);
    if fed >= fed_max {
        return Err("it feeds as many as it may");
    }
    if leads && voters > 1 && (urgency < Urgency::Last || fed >= supplier.fed_by_leader_max) {
        return Err("it leads, and others vote too");
    }
    if !supplier.is_fresh && urgency < Urgency::Last {
        return Err("it has not heard of a leader lately");
    }
    if votes && urgency == Urgency::Ordinary && fed >= share {
        return Err("it feeds its share");
    }
    if !votes && supplier.depth >= DEPTH_MAX {
        return Err("too many observers follow each other");
    }
    if !votes && urgency == Urgency::Ordinary {
        return Err("it does not vote itself");
    }
    Ok(())
}

/// How a node stands to its group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stand {
    pub(crate) has_formation: bool,
    pub(crate) leads: bool,
    pub(crate) votes: bool,
    /// How long ago a leader spoke to it.
    pub(crate) heard: Duration,
    pub(crate) election_max: Duration,
}

/// Tells whether a node has to follow: it does not vote, or it votes as far as it knows and no leader speaks to it.
pub(crate) fn must_follow(stand: &Stand) -> bool {
    let is_alone = stand.heard > stand.election_max.saturating_mul(ALONE_ELECTIONS);
    stand.has_formation && !stand.leads && (!stand.votes || is_alone)
}

/// After how long without a word of a leader, through however many nodes, a source counts as stale.
pub(crate) const fn stale_after(election_max: Duration) -> Duration {
    election_max.saturating_mul(STALE_ELECTIONS)
}

/// Tells whether a follower should seek another source: the one it has leads although others vote.
pub(crate) fn should_spare(source: NodeId, leader: Option<NodeId>, voters: usize) -> bool {
    leader == Some(source) && voters > 1
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn id(number: u64) -> NodeId {
        NodeId::from_random(number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn field(me: u64, leader: u64, voters: &[u64], others: &[u64]) -> Field {
        Field {
            me: id(me),
            leader: Some(id(leader)),
            voters: voters.iter().map(|n| id(*n)).collect(),
            others: others.iter().map(|n| id(*n)).collect(),
            ..Field::default()
        }
    }

    #[test]
    fn a_far_region_is_fed_through_one_of_its_observers() {
        let mut region = [7, 8, 9];
        region.sort_by_key(|number| id(*number));
        let first = |me: u64| {
            let close = region.iter().filter(|it| **it != me).map(|it| id(*it)).collect();
            let far = [1, 2, 3].map(id).into();
            attempts(&Field { close, far, ..field(me, 1, &[1, 2, 3], &region) })[0].source
        };
        assert!([id(2), id(3)].contains(&first(region[0])));
        assert_eq!([first(region[1]), first(region[2])], [id(region[0]); 2]);
    }

    #[test]
    fn the_leader_is_asked_after_all_other_voters_and_only_as_a_last_resort() {
        let asked = attempts(&field(9, 1, &[1, 2, 3], &[7, 8]));
        let leader: Vec<_> = asked.iter().filter(|a| a.source == id(1)).collect();
        assert_eq!(leader, [&Attempt { source: id(1), urgency: Urgency::Last }]);
        assert!(asked.iter().take(4).all(|a| a.source == id(2) || a.source == id(3)));
        assert!(asked.iter().all(|a| a.source != id(9)));
    }

    #[test]
    fn a_voter_that_votes_alone_is_asked_though_it_leads() {
        let asked = attempts(&field(9, 1, &[1], &[]));
        assert_eq!(asked[0], Attempt { source: id(1), urgency: Urgency::Ordinary });
    }

    #[test]
    fn who_knows_no_voter_asks_everybody_it_knows() {
        let asked = attempts(&Field { leader: None, ..field(9, 1, &[], &[1, 2]) });
        assert_eq!(asked[0].urgency, Urgency::Ordinary);
        assert_eq!(asked.iter().filter(|a| a.urgency == Urgency::Ordinary).count(), 2);
    }

    #[test]
    fn who_knows_no_voter_asks_the_living_before_the_dead() {
        let others: Vec<_> = (10..40).collect();
        for living in 10..40 {
            let linked = [id(living)].into();
            let asked = attempts(&Field { leader: None, linked, ..field(9, 1, &[], &others) });
            assert_eq!(asked[0].source, id(living));
        }
    }

    #[test]
    fn a_lost_source_is_asked_behind_its_equals() {
        let first = attempts(&field(9, 1, &[1, 2, 3, 4], &[]))[0].source;
        let again = Field { lost: Some(first), ..field(9, 1, &[1, 2, 3, 4], &[]) };
        assert_eq!(attempts(&again)[2].source, first);
    }

    #[test]
    fn many_followers_spread_over_the_voters() {
        let mut fed = BTreeMap::<NodeId, usize>::new();
        for number in 10..1010 {
            *fed.entry(attempts(&field(number, 1, &[1, 2, 3, 4, 5], &[]))[0].source)
                .or_default() += 1;
        }
        assert_eq!(fed.len(), 4);
        assert!(fed.values().all(|count| (200..300).contains(count)), "{fed:?}");
    }

    #[test]
    fn a_source_keeps_to_its_share_its_limit_and_its_freshness() {
        let voter = Supplier {
            leads: false,
            votes: true,
            voters: 3,
            observers: 12,
            fed: 6,
            fed_max: 16,
            fed_by_leader_max: 2,
            depth: 0,
            is_fresh: true,
        };
        assert!(admit(&voter, Urgency::Ordinary).is_ok());
        assert!(admit(&Supplier { fed: 7, ..voter }, Urgency::Ordinary).is_err());
        assert!(admit(&Supplier { fed: 7, ..voter }, Urgency::Crowded).is_ok());
        assert!(admit(&Supplier { fed: 16, ..voter }, Urgency::Last).is_err());
        assert!(admit(&Supplier { is_fresh: false, ..voter }, Urgency::Crowded).is_err());
        let leader = Supplier { leads: true, fed: 0, ..voter };
        assert!(admit(&leader, Urgency::Crowded).is_err());
        assert!(admit(&leader, Urgency::Last).is_ok());
        assert!(admit(&Supplier { fed: 2, ..leader }, Urgency::Last).is_err());
        assert!(admit(&Supplier { voters: 1, ..leader }, Urgency::Ordinary).is_ok());
        let observer = Supplier { votes: false, depth: 1, fed: 0, ..voter };
        assert!(admit(&observer, Urgency::Ordinary).is_err());
        assert!(admit(&observer, Urgency::Crowded).is_ok());
        assert!(admit(&Supplier { depth: DEPTH_MAX, ..observer }, Urgency::Last).is_err());
    }

    #[test]
    fn who_follows() {
        let second = Duration::from_secs(1);
        let election_max = second / 4;
        let observer = Stand {
            has_formation: true,
            leads: false,
            votes: false,
            heard: Duration::ZERO,
            election_max,
        };
        assert!(must_follow(&observer));
        assert!(!must_follow(&Stand { has_formation: false, ..observer }));
        assert!(!must_follow(&Stand { leads: true, ..observer }));
        let voter = Stand { votes: true, ..observer };
        assert!(!must_follow(&voter));
        assert!(must_follow(&Stand { heard: second, ..voter }));
    }
}
