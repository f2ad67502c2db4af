//! Tests of sorted sets with owners, and of popped members that are not confirmed yet.
//!
//! Random histories are in `bound_model.rs` and `property.rs`, and replies in
//! `cluster-tests/redis/scripts`.

use quorate_base::codec;
use quorate_base::ids::{SessionId, WaitId};

use super::bound::Log;
use super::snapshot::{chunks, restore};
use crate::command::entry::Binding;
use crate::command::score::Score;
use crate::command::{Command, ListCommand, Operation, Request};
use crate::keyspace::snapshot::{Item, Kind};
use crate::keyspace::tests::runner::{show, words};
use crate::keyspace::{Left, Outcome, Owner, Taken, TakenWhat};

const NONE: Binding = Binding::None;

impl Log {
    /// Submits a blocking pop whose result the client must confirm.
    fn claim(&mut self, session: SessionId, line: &str) -> Outcome {
        let Command::List(ListCommand::Blocking(pop)) = Command::parse(&words(line)).unwrap()
        else {
            panic!("{line} waits")
        };
        let command = Command::List(ListCommand::Claim(pop));
        self.submit(session, vec![Request::One(Operation::new(0, command))])
    }

    #[track_caller]
    fn check(&mut self, session: SessionId, line: &str, expected: &str) {
        assert_eq!(show(&self.execute(session, NONE, 0, line)), expected, "{line}");
    }

    fn round_trip_snapshot(&mut self) {
        let snapshot = chunks(&self.keyspace);
        self.keyspace = restore(&snapshot).unwrap();
        assert_eq!(chunks(&self.keyspace), snapshot);
    }
}

#[test]
fn a_player_who_disconnects_leaves_the_queue() {
    let mut log = Log::new();
    let node = log.open(1);
    for (client, line) in [(1, "ZADD q 1 ann"), (2, "ZADD q 2 bob"), (1, "ZINCRBY q 3 eve")] {
        log.execute(node, Binding::Client(client), 0, line);
    }
    log.check(node, "ZADD q 4 robot", ":1");
    log.round_trip_snapshot();
    let released = log.release(node, 1).taken;
    let item = |member: &'static str, score| {
        let what = TakenWhat::Scored { member: member.into(), score: Score::new(score).unwrap() };
        Taken { database: 0, key: "q".into(), what, left: Left::Others }
    };
    let owner = Owner { session: node, client: 1 };
    assert_eq!(released, [(owner, vec![item("ann", 1.0), item("eve", 3.0)])]);
    log.check(node, "ZRANGE q 0 -1", "*[$bob, $robot]");
    log.end(node);
    let other = log.open(2);
    log.check(other, "ZRANGE q 0 -1", "*[$robot]");
}

#[test]
fn unconfirmed_members_are_restored_with_score_and_owner() {
    let mut log = Log::new();
    let players = log.open(1);
    let worker = log.open(2);
    log.execute(players, Binding::Client(1), 0, "ZADD q 1 ann");
    log.execute(players, Binding::Client(2), 0, "ZADD q 2 bob");
    log.check(players, "ZADD q 3 robot 4 late", ":2");
    let served = log.claim(worker, "BZMPOP 0 2 none q MIN COUNT 3").served;
    assert_eq!(show(&served[0].1), "*[$q, *[*[$ann, ,1], *[$bob, ,2], *[$robot, ,3]]]");
    log.round_trip_snapshot();
    log.release(players, 1);
    log.check(players, "ZRANGE q 0 -1", "*[$late]");
    log.end(worker);
    log.check(players, "ZRANGE q 0 -1 WITHSCORES", "=[$bob, ,2, $robot, ,3, $late, ,4]");
    log.release(players, 2);
    log.check(players, "ZRANGE q 0 -1", "*[$robot, $late]");
}

#[test]
fn re_added_member_keeps_its_new_score() {
    let mut log = Log::new();
    let players = log.open(1);
    let worker = log.open(2);
    log.check(players, "ZADD q 1 ann 2 bob", ":2");
    log.claim(worker, "BZPOPMIN q 0");
    log.claim(worker, "BZPOPMAX q 0");
    log.check(players, "EXISTS q", ":0");
    log.check(players, "ZADD q 9 ann", ":1");
    log.end(worker);
    log.check(players, "ZRANGE q 0 -1 WITHSCORES", "=[$bob, ,2, $ann, ,9]");
    assert_eq!(log.keyspace.unconfirmed(), 0);
}

#[test]
fn list_waiter_does_not_block_sorted_set_waiter() {
    let mut log = Log::new();
    let node = log.open(1);
    log.claim(node, "BLPOP k 0");
    log.claim(node, "BZPOPMIN k 0");
    log.round_trip_snapshot();
    let served = log.submit(node, vec![request("ZADD k 1 a 2 b")]).served;
    assert_eq!(served.iter().map(|(_, reply)| show(reply)).collect::<Vec<_>>(), ["*[$k, $a, ,1]"]);
    log.check(node, "DEL k", ":1");
    let served = log.submit(node, vec![request("RPUSH k e")]).served;
    assert_eq!(served.iter().map(|(_, reply)| show(reply)).collect::<Vec<_>>(), ["*[$k, $e]"]);
}

fn request(line: &str) -> Request {
    Request::One(Operation::new(0, Command::parse(&words(line)).unwrap()))
}

#[test]
fn the_bytes_of_sorted_sets_in_a_snapshot_never_change() {
    let wait = WaitId { session: SessionId(5), number: 6 };
    let owner = Owner { session: SessionId(5), client: 2 };
    let items = vec![
        Item::Collection { key: "k".into(), deadline: None, revision: 1, kind: Kind::Sorted },
        Item::Scored("m".into(), 1.5),
        Item::UnconfirmedSorted { wait, order: 7, database: 3, key: "k".into(), deadline: None },
        Item::HeldMember { member: "m".into(), score: 1.5, holders: [owner].into() },
    ];
    let score = [0, 0, 0, 0, 0, 0, 0xf8, 0x3f];
    let golden = [
        &[1, 4, 3, 1, b'k', 0, 1, 4, 19, 1, b'm'][..],
        &score,
        &[20, 5, 6, 7, 3, 1, b'k', 0, 21, 1, b'm'],
        &score,
        &[1, 5, 2],
    ];
    assert_eq!(codec::encode(&items)[..], golden.concat());
}
