//! Tests of the recovery's decision to wait, join a cluster, or restart from a copy of the state.
//! Each checks the verdict for one set of replies from the other nodes.
//!
//! Node `n` ran on machine `n` and has ended, unless it answers. Node `10 + n` runs there now.

mod removals;
mod with_store;

use quorate_raft::replica::record::Position;

use super::*;

fn node_at(number: u8) -> (NodeId, Placement) {
    let address = SocketAddr::from(([10, 0, 0, number % 10], 7370));
    let placement = Placement { host: format!("m{}", number % 10), ..Placement::new("", address) };
    (NodeId::from_random(number.into()), placement)
}

fn fleet() -> History {
    History::new(FormationId::founded(5_000, 1), Origin::Established)
}

/// Returns the journal of a dead node.
fn stored(node: u8, (term, index): (u64, u64), voters: &[u8]) -> Record {
    let holders: Vec<_> = voters.iter().copied().map(node_at).collect();
    let voters = vec![holders.iter().map(|(node, _)| *node).collect()];
    let position = Position { leader: Some((term, node_at(1).0)), index, voters, holders };
    let record = Record::new(node_at(node).0, Kind::Stored { generation: 1 }, fleet(), position);
    Record { is_dead: true, ..record }
}

fn peer(number: u8, records: &[Record]) -> Peer {
    let report = Report {
        records: records.to_vec(),
        may_vote: true,
        may_bootstrap: true,
        keeps_journals: true,
        ..Report::default()
    };
    Peer { node: node_at(number).0, placement: node_at(number).1, report }
}

fn restarted(machine: u8, index: u64, voters: &[u8]) -> Peer {
    peer(10 + machine, &[stored(machine, (1, index), voters)])
}

fn survivor(number: u8, index: u64, voters: &[u8]) -> Peer {
    let log = Record { kind: Kind::Log, is_dead: false, ..stored(number, (1, index), voters) };
    let mut peer = peer(number, &[log]);
    peer.report.is_current = true;
    (peer.report.formation, peer.report.history) = (Some(fleet().formation), fleet());
    peer
}

fn leader(number: u8, history: &History) -> Peer {
    let mut peer = survivor(number, 1_000, &[number]);
    peer.report.records[0].history = history.clone();
    (peer.report.formation, peer.report.history) = (Some(history.formation), history.clone());
    peer.report.leader = Some(node_at(number));
    peer
}

/// Returns a node that has left its state for `formation`, in which it has seen node `member`.
fn moving(number: u8, voters: &[u8], formation: FormationId, member: u8) -> Peer {
    let former = Record { kind: Kind::Memory, is_dead: false, ..stored(number, (1, 10), voters) };
    let mut peer = peer(number, &[former]);
    peer.report.entering = Some(formation);
    peer.report.history = History::new(formation, Origin::Established);
    peer.report.left = vec![fleet().formation];
    peer.report.destination = Some(Destination { formation, members: vec![node_at(member)] });
    peer
}

/// Returns the view of the first peer.
fn view(peers: &[Peer]) -> View {
    View {
        local: peers[0].clone(),
        others: peers[1..].to_vec(),
        living: peers.iter().map(|it| it.node).collect(),
        dead: BTreeSet::new(),
        sessions: Vec::new(),
        late: Vec::new(),
        silent_seeds: Vec::new(),
        dns: DnsView::default(),
        is_forced: false,
    }
}

#[track_caller]
fn assert_waits(view: &View, text: &str) {
    let Verdict::Wait(wait) = decide(view) else { panic!("{:?}", decide(view)) };
    assert!(wait.to_string().contains(text), "{wait}");
}

/// Returns the index with which the node continues, and whether it begins a branch.
#[track_caller]
fn resume_plan(view: &View) -> (u64, bool) {
    let Verdict::Resume(plan) = decide(view) else { panic!("{:?}", decide(view)) };
    (plan.copy.position.index, plan.is_branch)
}

#[test]
fn only_the_machine_that_left_last_starts_alone() {
    let first = restarted(1, 10, &[2, 3]);
    let second = restarted(2, 20, &[3]);
    let last = restarted(3, 30, &[3]);
    assert_waits(&view(std::slice::from_ref(&first)), "m2 (10.0.0.2:7370), m3");
    assert_waits(&view(&[first.clone(), second]), "for m3 (10.0.0.3:7370), which may");
    assert_waits(&view(&[first, last.clone()]), "which has the newest state");
    assert_eq!(resume_plan(&view(&[last])), (30, false));
    assert_eq!(decide(&view(&[peer(11, &[])])), Verdict::Bootstrap);
}

#[test]
fn only_an_operator_ends_the_wait_for_a_holder() {
    let mut stopped = view(&[restarted(1, 10, &[1, 2, 3])]);
    assert_waits(&stopped, "quorate recover");
    stopped.is_forced = true;
    assert_eq!(resume_plan(&stopped), (10, true));
    let mut running = view(&[survivor(1, 10, &[1, 2, 3])]);
    assert_waits(&running, "quorate recover");
    running.is_forced = true;
    assert_eq!(resume_plan(&running), (10, true));
    running.local.report.is_pinned = true;
    assert_waits(&running, "quorate recover");
    running.others.push(survivor(2, 9, &[1, 2, 3]));
    assert_eq!(decide(&running), Verdict::Wait(Wait::Election));
}

#[test]
fn the_whole_logs_of_most_voters_need_no_other_holder() {
    let voters = [1, 2, 3];
    let closed = |machine, index| {
        peer(10 + machine, &[Record { is_closed: true, ..stored(machine, (1, index), &voters) }])
    };
    assert_eq!(resume_plan(&view(&[closed(1, 10), closed(2, 9)])), (10, false));
    assert_waits(&view(&[closed(1, 10)]), "m2 (10.0.0.2:7370), m3");
    assert_waits(&view(&[closed(1, 10), restarted(2, 9, &voters)]), "for m3");
    // The missing machine may have continued with the help of machine 2.
    let mut helper = closed(2, 9);
    let promise = Record::promise(node_at(22).0, node_at(13), fleet().formation.next(1));
    helper.report.records.push(Record { is_dead: true, ..promise });
    assert_waits(&view(&[closed(1, 10), helper]), "for m3");
    let mut joint = closed(1, 10);
    let position = &mut joint.report.records[0].position;
    position.voters.push([1, 4, 5].map(|it| node_at(it).0).into());
    assert_waits(&view(&[joint, closed(2, 9)]), "for m3");
}

#[test]
fn a_process_that_holds_its_lock_is_waited_for() {
    let trace = Record { kind: Kind::Trace, is_dead: false, ..stored(2, (2, 50), &[2]) };
    let next = trace.formation().next(1);
    for record in [trace, Record::promise(node_at(2).0, node_at(2), next)] {
        let newcomer = peer(11, &[stored(1, (1, 10), &[1]), record]);
        assert_waits(&view(&[newcomer]), "for m2");
    }
}

#[test]
fn a_member_that_has_joined_a_halted_fleet_needs_no_proof_from_a_wiped_machine() {
    let voters = [1, 2, 3];
    let first = restarted(1, 9, &voters);
    let second = restarted(2, 9, &voters);
    let mut view = view(&[survivor(4, 10, &voters), first, second, peer(13, &[])]);
    assert_waits(&view, "for m3");
    view.local.report.is_current = false;
    assert_eq!(resume_plan(&view), (10, false));
}

#[test]
fn a_light_node_on_the_port_of_a_wiped_voter_accounts_for_it() {
    let voters = [1, 2, 3];
    let trace = Record { kind: Kind::Trace, is_dead: false, ..stored(13, (1, 10), &voters) };
    let mut light = peer(13, &[trace]);
    light.report.is_light = true;
    let mut view = view(&[restarted(1, 10, &voters), restarted(2, 9, &voters), light]);
    assert_eq!(resume_plan(&view), (10, false));
    let mut two_wiped = view.clone();
    two_wiped.others[0] = peer(12, &[]);
    assert_waits(&two_wiped, "for m2");
    view.others[1].placement.address.set_port(7371);
    assert_waits(&view, "for m3");
}

#[test]
fn a_node_between_formations_waits_for_its_destination() {
    let old = fleet().formation;
    for next in [old.next(1), old.branch_off(1, 1), FormationId::founded(9_000, 1)] {
        let mut mover = moving(1, &[1], next, 4);
        assert_waits(&view(&[mover.clone()]), "for m4");
        // Another process on that machine proves nothing.
        let mut neighbour = peer(14, &[]);
        neighbour.placement.address.set_port(7371);
        assert_waits(&view(&[mover.clone(), neighbour]), "for m4");
        let forced = View { is_forced: true, ..view(&[mover.clone()]) };
        assert_eq!(resume_plan(&forced), (10, true));
        // A journal of the former state waits too, even if the mover does not offer its own.
        mover.report.records.clear();
        assert_waits(&view(&[restarted(2, 20, &[2]), mover]), "for m4");
    }
}

#[test]
fn a_former_state_continues_on_a_branch_after_the_epoch_of_a_dead_successor() {
    let next = fleet().formation.next(1);
    let mut view = view(&[moving(1, &[1], next, 4), peer(14, &[])]);
    view.dead.insert(node_at(4).0);
    let Verdict::Resume(plan) = decide(&view) else { panic!("{:?}", decide(&view)) };
    assert_eq!((plan.epoch, plan.is_branch), (next.epoch, true));
    // The formation that the node has left may still run.
    view.local = moving(1, &[1, 2, 3], next, 4);
    assert_waits(&view, "for m2");
}

#[test]
fn an_old_record_of_the_destination_does_not_end_the_wait() {
    let earlier = History::new(FormationId::founded(1_000, 1), Origin::Established);
    let journal = Record { history: earlier.clone(), ..stored(5, (1, 5), &[4, 5]) };
    for record in [Record { kind: Kind::Trace, ..journal.clone() }, journal] {
        let mut mover = moving(1, &[1], earlier.formation, 4);
        mover.report.records.push(record);
        assert_waits(&view(&[mover]), "for m4");
    }
}

#[test]
fn a_move_to_a_cluster_of_lower_rank_does_not_hold_up_an_unrelated_copy() {
    let mut mover = moving(2, &[2], FormationId::founded(9_000, 1), 4);
    (mover.report.records, mover.report.left) = (Vec::new(), Vec::new());
    assert_eq!(resume_plan(&view(&[restarted(1, 10, &[1]), mover])), (10, false));
}

#[test]
fn a_journal_of_the_destination_replaces_the_members_that_were_seen_there() {
    let next = fleet().formation.next(1);
    let journal = Record { history: fleet().for_formation(next), ..stored(5, (2, 20), &[5]) };
    assert_eq!(resume_plan(&view(&[peer(15, &[journal]), moving(1, &[1], next, 4)])), (20, false));
}

#[test]
fn a_later_term_in_a_file_beats_a_longer_log_in_memory() {
    let stale = survivor(1, 99, &[1, 2]);
    let newer = peer(12, &[stored(2, (2, 20), &[2])]);
    assert_waits(&view(&[stale.clone(), newer.clone()]), "which has the newest state");
    assert_eq!(resume_plan(&view(&[newer, stale])), (20, false));
}

#[test]
fn traces_and_promises_lead_to_machines_that_no_copy_names() {
    let trace = Record { kind: Kind::Trace, ..stored(2, (1, 50), &[4]) };
    let promise = Record::promise(node_at(2).0, node_at(4), fleet().formation.next(1));
    for record in [trace.clone(), Record { is_dead: true, ..promise }] {
        assert_waits(&view(&[restarted(1, 10, &[1, 2]), peer(12, &[record])]), "for m4");
    }
    let observer = view(&[peer(12, &[trace])]);
    assert_waits(&observer, "for m4");
    assert_eq!(decide(&View { is_forced: true, ..observer }), Verdict::Bootstrap);
}

#[test]
fn if_most_voters_have_lost_their_folders_every_seed_must_answer() {
    let mut wiped = view(&[restarted(1, 10, &[1, 2, 3]), peer(12, &[]), peer(13, &[])]);
    assert_eq!(resume_plan(&wiped), (10, true));
    wiped.silent_seeds.push(node_at(4).1.address);
    assert_waits(&wiped, "10.0.0.4");
    wiped.others[0] = restarted(2, 9, &[1, 2, 3]);
    assert_eq!(resume_plan(&wiped), (10, false));
}

#[test]
fn journals_that_fell_behind_count_as_lost_and_are_reported() {
    let voters = [1, 2, 3];
    let mut view =
        view(&voters.map(|machine| restarted(machine, 20 - u64::from(machine), &voters)));
    let loss = |view: &View| {
        view.local.report.records[0].possible_loss(&view.records().collect::<Vec<_>>())
    };
    assert_eq!((resume_plan(&view), loss(&view)), ((19, false), None));
    view.others[0].report.records[0].completeness = Completeness::Behind;
    assert_eq!(resume_plan(&view), (19, false));
    assert!(loss(&view).unwrap().contains("incomplete copy"));
    view.others[1].report.records[0].completeness = Completeness::Behind;
    assert_eq!(resume_plan(&view), (19, true));
    view.silent_seeds.push(node_at(4).1.address);
    assert_waits(&view, "10.0.0.4");
}

#[test]
fn the_survivor_of_two_voters_has_what_the_journal_of_the_other_lacks() {
    let behind = Record { completeness: Completeness::Behind, ..stored(2, (1, 5), &[1, 2]) };
    for (voters, may_lose) in [(&[1, 2][..], false), (&[1, 2, 3], true)] {
        let log = &survivor(1, 10, voters).report.records[0];
        assert_eq!(log.possible_loss(&[log, &behind]).is_some(), may_lose);
    }
}

#[test]
fn a_pinned_cluster_yields_to_an_earlier_lineage_only_while_it_is_new() {
    let mut empty = leader(12, &History::new(FormationId::founded(9_000, 1), Origin::Established));
    empty.report.is_pinned = true;
    let with_copy = restarted(1, 10, &[1]);
    assert!(matches!(decide(&view(&[with_copy.clone(), empty.clone()])), Verdict::Join(_)));
    empty.report.is_new = true;
    assert_eq!(resume_plan(&view(&[with_copy, empty.clone()])), (10, false));
    for is_pinned in [false, true] {
        let mut earlier = leader(1, &fleet());
        earlier.report.is_pinned = is_pinned;
        earlier.report.is_new = true;
        assert_eq!(decide(&view(&[empty.clone(), earlier.clone()])), Verdict::Join(fleet()));
        assert_eq!(decide(&view(&[earlier, empty.clone()])), Verdict::Serve);
    }
}

#[test]
fn a_survivor_needs_a_proof_of_death_and_an_answer_from_the_machine() {
    let mut pair = view(&[survivor(1, 10, &[1, 2]), peer(12, &[])]);
    assert_waits(&pair, "for m2");
    pair.dead.insert(node_at(2).0);
    assert_eq!(resume_plan(&pair), (10, true));
    pair.others.clear();
    assert_waits(&pair, "for m2");
}

#[test]
fn a_data_folder_and_a_slow_node_are_waited_for() {
    let folder = Record { kind: Kind::Durable, ..stored(2, (1, 5), &[1, 2]) };
    assert_waits(&view(&[restarted(1, 10, &[1, 2]), peer(12, &[folder])]), "for m2");
    assert_waits(&View { late: vec![node_at(12).1], ..view(&[peer(11, &[])]) }, "for m2");
}

#[test]
fn a_copy_beats_an_empty_cluster_whatever_its_clock_says() {
    let empty = leader(12, &History::new(FormationId::founded(0, 1), Origin::Provisional));
    let with_copy = restarted(1, 10, &[1, 2]);
    assert_eq!(resume_plan(&view(&[with_copy.clone(), empty.clone()])), (10, true));
    assert_waits(&view(&[empty, with_copy.clone()]), "began empty");
    let restored = History::new(FormationId::restored(6_000, 1), Origin::Established);
    let branch = fleet().continued_as(fleet().formation.branch_off(1, 1), 3);
    for history in [fleet(), restored, branch] {
        let joining = view(&[with_copy.clone(), leader(12, &history)]);
        assert_eq!(decide(&joining), Verdict::Join(history));
    }
}

#[test]
fn one_of_two_clusters_yields_unless_both_are_pinned() {
    let old = fleet().formation;
    let all = [old, old.next(1), old.recovered(2), old.branch_off(2, 1)].into_iter();
    let all = all.chain([FormationId::founded(9_000, 1), FormationId::restored(7_000, 1)]);
    let kinds =
        [(Origin::Established, false), (Origin::Established, true), (Origin::Provisional, false)];
    let sides =
        all.flat_map(|it| kinds.map(|(origin, is_pinned)| (History::new(it, origin), is_pinned)));
    for one in sides.clone() {
        for other in sides.clone().filter(|other| other.0.formation != one.0.formation) {
            let mut first = leader(1, &one.0);
            let mut second = leader(2, &other.0);
            (first.report.is_pinned, second.report.is_pinned) = (one.1, other.1);
            let views = [view(&[first.clone(), second.clone()]), view(&[second, first])];
            let count = views.iter().filter(|it| matches!(decide(it), Verdict::Join(_))).count();
            let is_replaced = one.0.replaces(&other.0) || other.0.replaces(&one.0);
            assert_eq!(count, usize::from(is_replaced || !(one.1 && other.1)), "{one:?} {other:?}");
        }
    }
}

#[test]
fn the_first_process_of_a_machine_takes_the_newest_journal_without_waiting() {
    let longer = stored(1, (1, 90), &[1, 2, 3, 4, 5]);
    let later_term = stored(2, (2, 80), &[1, 2, 3, 4, 5]);
    let trace = Record { kind: Kind::Trace, ..stored(3, (2, 99), &[1, 2, 3, 4, 5]) };
    let records = vec![longer, later_term.clone(), trace.clone()];
    assert_eq!(decide_alone(records), Ok(Some(later_term)));
    assert_eq!(decide_alone(vec![trace]), Ok(None));
    assert_eq!(decide_alone(Vec::new()), Ok(None));

    let legacy = Record::legacy(node_at(1).0, 1, FormationId::NONE, 7);
    assert_eq!(decide_alone(vec![legacy.clone()]), Ok(Some(legacy)));
}
