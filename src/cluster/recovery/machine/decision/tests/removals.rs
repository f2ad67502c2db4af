//! Tests of the decision when DNS has dropped the addresses of holders.

use std::net::IpAddr;
use std::time::Duration;

use super::with_store::takes_after;
use super::*;
use crate::cluster::store::head::Hold;
use crate::cluster::store::request::Waiting;
use crate::data::command::entry::Ticket;

fn ips(machines: &[u8]) -> Vec<IpAddr> {
    machines.iter().map(|it| node_at(*it).1.address.ip()).collect()
}

fn with_dns(peers: &[Peer], listed: &[u8], dropped: &[u8]) -> View {
    let dropped = ips(dropped).into_iter().map(|it| (it, Duration::MAX)).collect();
    View { dns: DnsView { listed: ips(listed), dropped, silent: Vec::new() }, ..view(peers) }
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
    assert_eq!(removal(&with_dns(&four, &[1], &[2, 3, 4])), Some(Removal::Lossy));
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
    let dropped = with_dns(&[survivor(1, 10, &[1, 2, 3])], &[1], &[2, 3]);
    assert_eq!(removal(&dropped), Some(Removal::Lossy));
    let mut doubts = [(); 4].map(|()| View { is_expired: true, ..dropped.clone() });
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
    assert_eq!(removal(&with_dns(&[promised.clone()], &[1, 3], &[2])), None);
    assert_eq!(removal(&with_dns(&[promised], &[1], &[2, 3])), Some(Removal::Lossy));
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
