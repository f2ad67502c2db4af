//! Tests of when a recovery goes on without replicas whose addresses DNS no longer lists.

use std::net::IpAddr;
use std::time::Duration;

use quorate_data::command::entry::Ticket;

use super::with_store::takes_after;
use super::*;
use crate::recovery::machine::facts::Arrival;
use crate::recovery::machine::facts::Seniority::{self, Equal, Newer, Older};
use crate::store::head::Hold;
use crate::store::request::Waiting;

fn ips(machines: &[u8]) -> Vec<IpAddr> {
    machines.iter().map(|it| node_at(*it).1.address.ip()).collect()
}

fn with_dns(peers: &[Peer], listed: &[u8], dropped: &[u8]) -> View {
    let dropped = ips(dropped).into_iter().map(|it| (it, Duration::MAX)).collect();
    View { dns: DnsView { listed: ips(listed), dropped, ..DnsView::default() }, ..view(peers) }
}

/// Adds `trust_dns=true`.
fn trusting(mut view: View) -> View {
    view.dns.is_trusted_alone = true;
    view
}

/// Returns survivor `number` of the voters 1 to 3, which has lately met 2 and 3 like this.
fn reporter(number: u8, met: &[Seniority], is_other_deployment: bool) -> Peer {
    let mut peer = survivor(number, 20 - u64::from(number), &[1, 2, 3]);
    for (other, &seniority) in [2, 3].into_iter().zip(met) {
        peer.report.arrivals.push(Arrival {
            node: node_at(other).0,
            seniority,
            is_other_deployment,
        });
    }
    peer
}

fn minority_continues(peers: &[Peer]) -> bool {
    removal(&with_dns(peers, &[1, 4], &[2, 3])) == Some(Removal::Lossy)
}

/// Returns how the node continues, or `None` if it waits.
#[track_caller]
fn removal(view: &View) -> Option<Removal> {
    let Verdict::Resume(plan) = decide(view) else { return None };
    assert!(plan.is_branch && plan.removal.is_some(), "{plan:?}");
    plan.removal
}

#[test]
fn half_of_the_votes_go_on_without_loss_once_the_others_are_dropped() {
    let pair = [survivor(1, 10, &[1, 2])];
    assert_eq!(removal(&with_dns(&pair, &[1], &[2])), Some(Removal::Complete));
    assert_eq!(removal(&with_dns(&pair, &[1, 2], &[])), None);
    let four = [1, 2].map(|it| survivor(it, 10, &[1, 2, 3, 4]));
    assert_eq!(removal(&with_dns(&four, &[1, 2], &[3, 4])), Some(Removal::Complete));
    assert_eq!(removal(&with_dns(&four, &[1, 2, 3], &[4])), None);
    assert_eq!(removal(&trusting(with_dns(&four, &[1], &[2, 3, 4]))), Some(Removal::Lossy));
}

#[test]
fn gossip_a_recent_listing_or_a_data_folder_keeps_the_node_waiting() {
    let dropped = with_dns(&[survivor(1, 10, &[1, 2])], &[1], &[2]);
    let mut heard = dropped.clone();
    heard.living.insert(node_at(2).0);
    assert_eq!(removal(&heard), None);
    let mut cached = dropped.clone();
    cached.dns.dropped[0].1 = Duration::from_secs(9);
    assert_eq!(removal(&cached), None);
    let mut pinned = dropped;
    pinned.local.report.is_pinned = true;
    assert_eq!(removal(&pinned), None);
}

#[test]
fn a_minority_goes_on_only_if_no_other_node_can_be_serving() {
    let dropped = trusting(with_dns(&[survivor(1, 10, &[1, 2, 3])], &[1], &[2, 3]));
    assert_eq!(removal(&dropped), Some(Removal::Lossy));
    let mut doubts = [(); 4].map(|()| dropped.clone());
    doubts[0].dns.dropped[1].1 = Duration::from_secs(29);
    doubts[1].dns.silent = vec![node_at(4).1.address];
    doubts[2].sessions = vec![node_at(4)];
    doubts[3].living.insert(node_at(4).0);
    assert_eq!(doubts.each_ref().map(removal), [None; 4]);
}

#[test]
fn a_joint_change_or_a_promise_may_hide_later_writes() {
    let mut joint = survivor(1, 10, &[1, 2]);
    joint.report.records[0].position.voters.push([node_at(2).0].into());
    assert_eq!(removal(&with_dns(&[joint], &[1], &[2])), Some(Removal::Lossy));
    let mut promised = survivor(1, 10, &[1, 2]);
    let promise = Record::promise(promised.node, node_at(3), fleet().formation.next(1));
    promised.report.records.push(promise);
    assert_eq!(removal(&trusting(with_dns(&[promised.clone()], &[1, 3], &[2]))), None);
    assert_eq!(removal(&trusting(with_dns(&[promised], &[1], &[2, 3]))), Some(Removal::Lossy));
}

#[test]
fn a_new_container_at_a_listed_address_shows_that_its_holder_has_ended() {
    let mut newcomer = peer(12, &[]);
    newcomer.placement.host = "new".to_owned();
    let mut view = with_dns(&[survivor(1, 10, &[1, 2]), newcomer], &[1, 2], &[]);
    assert_eq!(removal(&view), Some(Removal::Complete));
    view.others[0].placement.address.set_port(7371);
    assert_eq!(removal(&view), None);
}

#[test]
fn only_one_of_two_voters_takes_a_lease_before_it_has_lapsed() {
    let takes = |mut view: View| {
        view.local.report.ticket = Some(Ticket { node: view.local.node, process: 1, serial: 0 });
        takes_after(&view, (Hold::Held, 1), Waiting::Passive)
    };
    let pair = [survivor(1, 10, &[1, 2])];
    assert!(takes(with_dns(&pair, &[1], &[2])));
    assert!(!takes(with_dns(&pair, &[1, 2], &[])));
    let four = [1, 2].map(|it| survivor(it, 10, &[1, 2, 3, 4]));
    assert!(!takes(with_dns(&four, &[1, 2], &[3, 4])));
}

#[test]
fn one_of_three_waits_in_whichever_order_they_have_started() {
    for met in [&[][..], &[Equal; 2], &[Older; 2], &[Newer; 2], &[Older, Newer]] {
        assert!(!minority_continues(&[reporter(1, met, false)]), "{met:?}");
    }
}

#[test]
fn either_side_of_a_named_deploy_continues_whatever_its_size() {
    for met in [[Older; 2], [Older, Equal], [Older, Newer], [Newer; 2]] {
        assert!(minority_continues(&[reporter(1, &met, true)]), "{met:?}");
    }
    assert!(!minority_continues(&[reporter(1, &[Older; 2], true), reporter(4, &[], true)]));
}

#[test]
fn either_side_of_an_unnamed_deploy_continues_if_it_is_no_smaller() {
    let pair = |one, other| [reporter(1, &[one; 2], false), reporter(4, &[other; 2], false)];
    assert!(minority_continues(&pair(Older, Older)) && minority_continues(&pair(Newer, Newer)));
    assert!(!minority_continues(&pair(Equal, Equal)) && !minority_continues(&pair(Newer, Older)));
    assert_eq!(removal(&with_dns(&pair(Older, Older), &[1], &[2, 3])), None, "one is not listed");
}

#[test]
fn neither_an_empty_node_nor_a_second_process_makes_one_of_three_a_deploy() {
    for met in [[Older; 2], [Newer; 2]] {
        assert!(!minority_continues(&[reporter(1, &met, false), peer(4, &[])]));
        assert!(!minority_continues(&[reporter(1, &met, false), reporter(11, &met, false)]));
    }
}

#[test]
fn a_worker_does_not_keep_a_deploy_waiting() {
    let mut worker = reporter(4, &[], true);
    worker.report.may_vote = false;
    assert!(minority_continues(&[reporter(1, &[Older; 2], true), worker]));
}

#[test]
fn the_only_voter_must_have_been_seen_listed() {
    let mut view = with_dns(&[survivor(1, 10, &[2])], &[1], &[2]);
    assert_eq!(removal(&view), Some(Removal::Lossy));
    view.dns.unseen = ips(&[2]);
    assert_eq!(removal(&view), None);
}

#[test]
fn a_node_that_was_suspended_concludes_nothing_from_dns() {
    for voters in [&[1, 2][..], &[1, 2, 3]] {
        let mut view = trusting(with_dns(&[survivor(1, 10, voters)], &[1], &[2, 3]));
        assert!(removal(&view).is_some());
        view.dns.was_suspended = true;
        assert_waits(&view, "quorate recover");
    }
}
