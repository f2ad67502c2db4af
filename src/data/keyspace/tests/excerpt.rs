//! The roles of sessions, and the excerpts of nodes without a copy.
//!
//! The logs of `bound.rs` and `claims.rs` check the excerpts after each entry too.

use proptest::prelude::*;
use quorate_base::codec;
use quorate_base::ids::{NodeId, Placement, SessionId};
use quorate_base::time::UnixOffset;

use super::bound::Log;
use super::property::{entries, step};
use super::runner::words;
use super::snapshot::{chunks, restore};
use crate::command::entry::{Binding, SessionRole};
use crate::command::{Action, Command, Entry, Level, Operation, Reply, Request};
use crate::keyspace::{Event, Excerpt, Keyspace, Limits, Outcome};

/// Applies `entry`, and asserts that its changes bring each session's excerpt up to date.
pub(super) fn apply_checked(keyspace: &mut Keyspace, index: u64, entry: &Entry) -> Outcome {
    let before: Vec<_> = keyspace
        .sessions
        .iter()
        .map(|(id, it)| (*id, codec::encode(&keyspace.excerpt(it.node))))
        .collect();
    keyspace.track_excerpts(true);
    let outcome = keyspace.apply(index, entry);
    let mut changes = keyspace.take_excerpt_changes();
    for (id, encoded) in before {
        let Some(session) = keyspace.sessions.get(&id) else { continue };
        let mut kept: Excerpt = codec::decode(&encoded).unwrap();
        kept.apply(changes.remove(&id).unwrap_or_default());
        let fresh = keyspace.excerpt(session.node);
        assert_eq!((kept.bound(), &kept.claims), (fresh.bound(), &fresh.claims), "{entry:?}");
        if matches!(entry.action, Action::Batch { session, .. } if session == id) {
            assert_eq!(kept.last_epoch, fresh.last_epoch);
        }
    }
    assert!(changes.is_empty(), "{changes:?}");
    outcome
}

proptest! {
    #[test]
    fn changes_keep_an_excerpt_current(steps in prop::collection::vec(step(), 1..150), offset in -40..40_i64) {
        let mut keyspace = Keyspace::new(Limits::default());
        for (index, entry) in (1..).zip(entries(&steps)) {
            apply_checked(&mut keyspace, index, &entry);
            if index % 10 == 0 {
                let offset = UnixOffset::from_millis(offset + index.cast_signed() / 10);
                apply_checked(&mut keyspace, index, &Entry { at: entry.at, action: Action::SetUnixTime { offset } });
            }
            prop_assert_eq!(keyspace.excerpt(NodeId::from_random(1)).bound(), keyspace.bound_by(SessionId(1)));
        }
    }
}

#[test]
fn each_edit_in_place_reaches_the_excerpt() {
    let edits = "SET s 2|INCR s|APPEND s 0|SETBIT s 7 0|PEXPIRE s 5|PERSIST s|GETEX s PX 5|INCR n|HSET h f 2|\
        HINCRBY h f 1|HPEXPIRE h 5 FIELDS 1 f|HPERSIST h FIELDS 1 f|HSETEX h KEEPTTL FIELDS 1 f 3|ZADD z 2 m|\
        ZADD z 1 m 2 m|ZINCRBY z 1 m|GEOADD z 1 2 m|RENAME h z|MOVE h 1|SWAPDB 0 1|FLUSHDB";
    for edit in edits.split('|') {
        for (writer, binding) in [(0, Binding::Node), (1, Binding::Node), (1, Binding::None)] {
            let mut log = Log::new();
            let sessions = [log.open(1), log.open(2)];
            for line in ["SET s 1 PX 50", "INCR n", "HSETEX h PX 50 FIELDS 1 f 1", "ZADD z 1 m"] {
                log.execute(sessions[0], Binding::Node, 0, line);
            }
            log.execute(sessions[writer], binding, 0, edit);
            log.append(Action::SetUnixTime { offset: UnixOffset::from_millis(7) });
            log.wait(100);
            log.append(Action::Tick);
        }
    }
}

#[test]
fn a_write_to_a_shared_key_changes_only_the_excerpt_of_its_writer() {
    let mut log = Log::new();
    let sessions = [1, 2, 3].map(|node| log.open(node));
    let shared = ["INCR n", "HINCRBY h n 1", "SADD s m", "ZADD z 1 m"];
    for session in sessions {
        for line in shared.into_iter().chain([&*format!("HSET h {} v", session.0)]) {
            log.execute(session, Binding::Node, 0, line);
        }
    }
    let bound = shared.into_iter().chain(["HSET h 1 w"]).map(|line| (Binding::Node, line));
    let requests = bound.chain([(Binding::None, "INCR n")]).map(|(binding, line)| {
        Request::One(Operation {
            database: 0,
            binding,
            command: Command::parse(&words(line)).unwrap(),
        })
    });
    let action = Action::Batch {
        session: sessions[0],
        serial: 6,
        acknowledged: 0,
        requests: requests.collect(),
    };
    log.keyspace.track_excerpts(true);
    log.keyspace.apply(99, &Entry { at: log.keyspace.now(), action });
    let changes = log.keyspace.take_excerpt_changes();
    assert_eq!((changes.len(), changes[&sessions[0]].len()), (1, 3));
}

fn open_light() -> Action {
    let placement = Placement::new("a", "127.0.0.1:1".parse().unwrap());
    Action::open_light(9, NodeId::from_random(1), placement, SessionRole::Light)
}

#[test]
fn a_role_changes_by_compare_and_set_and_survives_a_retry_and_a_snapshot() {
    let mut log = Log::new();
    let opened = log.append(open_light()).event;
    let session = SessionId(1);
    assert!(matches!(opened, Event::Opened { session: SessionId(1), replaced: None, .. }));
    for to in [SessionRole::Replica, SessionRole::Never] {
        log.append(Action::set_role(session, SessionRole::Light, to));
    }
    assert_eq!(log.append(open_light()).event, opened);
    let restored = restore(&chunks(&log.keyspace)).unwrap();
    assert_eq!(restored.sessions[&session].role, SessionRole::Replica);
}

#[test]
fn only_the_leader_sets_roles_and_only_at_level_4() {
    let mut log = Log::new();
    let session = log.open(1);
    let actions =
        [open_light(), Action::set_role(session, SessionRole::Pinned, SessionRole::Light)];
    for action in &actions {
        let Action::Batch { requests, .. } = action else { panic!("{action:?}") };
        let event = log.submit(session, requests.to_vec()).event;
        assert!(
            matches!(event, Event::Replied { replies, .. } if matches!(replies[0], Reply::Error(_)))
        );
    }
    log.keyspace.level = Level::V0_3;
    assert_eq!(actions.map(|action| log.append(action).event), [Event::Nothing, Event::Nothing]);
    assert_eq!(log.keyspace.sessions[&session].role, SessionRole::Pinned);
}
