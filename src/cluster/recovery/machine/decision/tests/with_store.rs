//! Tests of when a recovering node may take the lease in the object store, and when it must wait.

use std::time::Duration;

use quorate_base::ids::FormationId;
use quorate_base::time::Timestamp;
use quorate_raft::replica::record::{Kind, Position, Record};

use super::{fleet, moving, node_at, peer, survivor, view};
use crate::recovery::machine::decision::View;
use crate::recovery::machine::decision::store::{
    Ruling, StoreView, decide_with_store, last_epoch_in_tenure,
};
use crate::recovery::machine::facts::SeedView;
use crate::store::head::{Chain, Extension, Head, Hold, Run};
use crate::store::request::Waiting;

/// Returns `true` if the node takes a lapsed head without a ticket, when all its seeds answer.
fn takes(view: &View) -> bool {
    takes_after(view, (Hold::Held, 600), Waiting::Passive)
}

/// The same for a head that has been unchanged for some seconds.
pub(super) fn takes_after(view: &View, (hold, seconds): (Hold, u64), waiting: Waiting) -> bool {
    let chain = Chain {
        key: Vec::new(),
        history: fleet(),
        position: Position::default(),
        complete_at: Timestamp::ZERO,
        snapshot: Run::new(1, 1),
        snapshot_index: 0,
        entries: Vec::new(),
        extension: Extension::default(),
    };
    let head = Head { hold, ..Head::first(chain) };
    let store = StoreView {
        address: "s3://bucket",
        head: Ok(Some(&head)),
        copy: Some(head.chain.record()),
        unchanged_for: Duration::from_secs(seconds),
        has_holder_ended: false,
        is_attached: true,
        has_outage_promise: false,
        seeds: SeedView { is_settled: true, ..SeedView::default() },
        waiting,
    };
    matches!(decide_with_store(view, &store), Ruling::Acquire(_))
}

#[test]
fn a_voter_without_a_ticket_waits_for_a_silent_majority() {
    let voter = || survivor(1, 10, &[1, 2, 3]);
    assert!(!takes(&view(&[voter()])));
    assert!(takes(&View { is_forced: true, ..view(&[voter()]) }));
    assert!(takes(&View { dead: [node_at(2).0].into(), ..view(&[voter()]) }));
    assert!(takes(&view(&[voter(), peer(12, &[])])));
}

#[test]
fn an_observer_waits_for_a_silent_majority_only_after_an_outage() {
    let mut alone = view(&[survivor(4, 10, &[1, 2, 3])]);
    assert!(takes(&alone));
    alone.local.report.has_empty_ticket_list = true;
    assert!(!takes(&alone));
}

#[test]
fn a_node_between_formations_waits_for_its_destination_after_an_outage() {
    let mut alone = view(&[moving(1, &[1], fleet().formation.next(1), 4)]);
    assert!(takes(&alone));
    alone.local.report.has_empty_ticket_list = true;
    assert!(!takes(&alone));
    alone.dead.insert(node_at(4).0);
    assert!(takes(&alone));
}

#[test]
fn a_node_that_stands_by_lets_others_take_the_head_first() {
    let alone = view(&[survivor(4, 10, &[1, 2, 3])]);
    let stands_by = |is_other_asking| Waiting::StandsBy { is_other_asking };
    for (head, waiting, expected) in [
        ((Hold::Released, 0), Waiting::Asks, true),
        ((Hold::Released, 4), stands_by(false), false),
        ((Hold::Released, 5), stands_by(false), true),
        ((Hold::Released, 30), stands_by(true), false),
        ((Hold::Held, 8), Waiting::Asks, false),
        ((Hold::Held, 13), stands_by(false), false),
        ((Hold::Held, 14), stands_by(false), true),
        ((Hold::Released, 86_400), Waiting::KeepsOut(String::new()), false),
    ] {
        assert_eq!(takes_after(&alone, head, waiting.clone()), expected, "{head:?} {waiting:?}");
    }
}

#[test]
fn a_recovery_ignores_the_epochs_of_an_acquisition() {
    let at = |epoch: u64| FormationId { epoch, ..fleet().formation };
    let promise = |epoch: u64| Record::promise(node_at(1).0, node_at(2), at(epoch));
    let trace = Record { kind: Kind::Trace, ..promise(1_003) };
    let seen = view(&[peer(1, &[promise(3), promise(1_002), trace])]);
    assert_eq!(last_epoch_in_tenure(&seen, at(1)), 3);
    assert_eq!(last_epoch_in_tenure(&seen, at(14)), 14);
    assert_eq!(last_epoch_in_tenure(&seen, at(1_002)), 1_003);
}

#[test]
fn a_silent_address_counts_if_the_url_names_it_or_the_store_records_it_among_several() {
    let silent = vec![node_at(1).1.address];
    let listed = SeedView { is_settled: true, silent, ..SeedView::default() };
    assert!(listed.hides_no_fleet(&[node_at(1)]));
    assert!(listed.hides_no_fleet(&[node_at(2), node_at(3)]));
    assert!(!listed.hides_no_fleet(&[node_at(1), node_at(2)]));
    assert!(!SeedView { are_from_url: true, ..listed }.hides_no_fleet(&[node_at(2)]));
}
