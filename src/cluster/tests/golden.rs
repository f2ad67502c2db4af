//! Golden bytes of the disk and wire formats that contain openraft's types.
//!
//! `QUORATE_GOLDEN=write cargo test golden` rewrites `golden.txt`. Invariant: a new version of
//! openraft changes none of these bytes.

use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, StreamAppendError, StreamAppendResult, TransferLeaderError,
    TransferLeaderRequest, VoteRequest, VoteResponse,
};
use quorate_base::codec::encode;
use quorate_data::command::Entry;
use quorate_raft::replica::raft::{
    LogEntry, LogId, Membership, Proposal, SnapshotMeta, StoredMembership, Types, Vote,
};
use quorate_raft::replica::wire::{
    AppendResponse, Call, FollowRequest, RelayFrame, ResumePoint, SnapshotDone, SnapshotHeader,
    SourceStatus, Support, Urgency,
};

use super::*;

fn encoded_messages() -> Vec<(&'static str, Bytes)> {
    let node = NodeId::from_random(4_660);
    let vote = Vote::new_committed(7, node);
    let id = |index| LogId::new(vote.leader_id, index);
    let members = Membership::from(BTreeMap::from([(node, Placement::new("a", address(1)))]));
    let tick = Entry { at: Timestamp::from_millis(5), action: Action::Tick };
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(Proposal(Arc::new(tick))),
        EntryPayload::Membership(members.clone()),
    ];
    let entries = (2..).zip(payloads).map(|(at, payload)| LogEntry { log_id: id(at), payload });
    let prev_log_id = Some(id(1));
    let leader_commit = Some(id(3));
    let last = Some(id(4));
    let append =
        AppendEntriesRequest { vote, prev_log_id, entries: entries.collect(), leader_commit };
    let appended = [
        AppendResponse::Success,
        AppendResponse::PartialSuccess(last),
        AppendResponse::Conflict,
        AppendResponse::HigherVote(vote),
    ];
    let streamed: [StreamAppendResult<Types>; 3] = [
        Ok(last),
        Err(StreamAppendError::Conflict(id(1))),
        Err(StreamAppendError::HigherVote(vote)),
    ];
    let meta =
        SnapshotMeta { last_log_id: last, last_membership: StoredMembership::new(last, members) };
    let support = Some(Support::Since(Timestamp::from_millis(5)));
    vec![
        ("append =>", encode(&Call::Append(append))),
        ("appended =>", encode(&appended.map(Answer::Append))),
        ("streamed =>", encode(&streamed)),
        ("vote =>", encode(&Call::Vote(VoteRequest::new(vote, last).into()))),
        ("voted =>", encode(&Answer::Vote(VoteResponse::new(vote, last, true)))),
        (
            "transfer =>",
            encode(&Call::TransferLeader(TransferLeaderRequest::new(vote, node, last))),
        ),
        ("transferred =>", encode(&Answer::TransferLeader(Ok(())))),
        ("snapshot =>", encode(&SnapshotHeader { vote, meta })),
        ("# Level 3\ndescribe =>", encode(&Call::Describe { support })),
        ("raise =>", encode(&Call::Raise { level: Level::V0_3 })),
    ]
}

#[test]
fn messages_match_the_golden_bytes() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let path = path.join("tests/golden.txt");
    let mut text = "# Golden bytes of messages between members. See golden.rs.\n".to_owned();
    for (name, bytes) in encoded_messages() {
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        text.push_str(&format!("{name} {hex}\n"));
    }
    if std::env::var_os("QUORATE_GOLDEN").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
}

/// Checks that `message` has the bytes `hex`, in which spaces separate the fields, and that those
/// bytes can be read.
#[track_caller]
fn check<T: serde::Serialize + serde::de::DeserializeOwned>(message: &T, hex: &str) {
    let bytes = encode(message);
    let actual: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(actual, hex.replace(' ', ""));
    assert_eq!(encode(&quorate_base::codec::decode::<T>(&bytes).unwrap()), bytes);
}

/// The indexes are those of 0.8.0. Each of these messages comes after a retired one.
#[test]
fn retired_messages_keep_their_places_and_are_not_decoded() {
    check(&Call::Survey, "01 0c");
    check(&Call::Describe { support: None }, "01 14 00");
    check(&Call::RecoverWithReport { is_dry_run: true }, "01 20 01");
    check(&Call::StoreState, "01 26");
    check(&Answer::Described { json: String::new() }, "01 0d 00");
    check(&Answer::RecoveryReport { json: String::new() }, "01 12 00");
    check(&Answer::OutagePromised(None), "01 15 00");
    for index in [0x08, 0x13, 0x19, 0x1d, 0x22] {
        assert!(quorate_base::codec::decode::<Call>(&[1, index, 0]).is_err());
    }
}

/// These bytes are in stored logs and are read by 0.8.0, so nothing rewrites them.
#[test]
fn other_values_with_types_of_the_engine_match_the_golden_bytes() {
    const NODE: &str = "fb3412";
    const VOTE: &str = "07fb3412 01";
    const ID: &str = "07fb3412 04";
    let node = NodeId::from_random(4_660);
    let vote = Vote::new_committed(7, node);
    let id = LogId::new(vote.leader_id, 4);
    let last = Some(id);

    let transfer = VoteRequest { vote, last_log_id: last, leadership_transfer_from: Some(vote) };
    check(&Call::Vote(transfer.into()), &format!("01 00 {VOTE} 01{ID} 01"));
    let pre_vote = VoteRequest::new(Vote::new(7, node), None);
    check(&Call::PreVote(pre_vote.into()), "01 01 07fb3412 00 00 00");
    check(&Call::ReadIndex { node, vote: Some(vote) }, &format!("01 04 {NODE} 01{VOTE}"));
    check(&Call::AdvanceTerm { node, vote }, &format!("01 0a {NODE} {VOTE}"));
    check(&Call::Quorum { vote, is_lost: true }, &format!("01 1a {VOTE} 01"));

    let changed = TransferLeaderError::VoteChanged { expected: vote, actual: vote };
    check(&Answer::TransferLeader(Err(changed)), &format!("01 02 01 00 {VOTE} {VOTE}"));
    let behind = TransferLeaderError::LogNotFlushed { expected: last, actual: None };
    check(&Answer::TransferLeader(Err(behind)), &format!("01 02 01 01 01{ID} 00"));
    let surveyed = Answer::Surveyed { last, is_led: true, is_promised: false };
    check(&surveyed, &format!("01 09 01{ID} 01 00"));
    let given = Answer::GivenVote { vote: Some(vote), holds_for: Duration::from_secs(2) };
    check(&given, &format!("01 0a 01{VOTE} 0200"));

    check(&SnapshotDone { vote }, &format!("01 {VOTE}"));
    let resume = Some(ResumePoint { last: id, chunks: 3 });
    let follow = FollowRequest { node, applied: last, resume, urgency: Urgency::Last };
    check(&follow, &format!("01 {NODE} 01{ID} 01{ID}03 02"));
    let entries = vec![LogEntry { log_id: id, payload: EntryPayload::Blank }];
    let append = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: last };
    check(&append, &format!("01 {VOTE} 00 01{ID}00 01{ID}"));
    check(&RelayFrame::Entries(append), &format!("01 00 {VOTE} 00 01{ID}00 01{ID}"));
    let status = SourceStatus { committed: 4, vote, age_ms: 5, depth: 1 };
    check(&RelayFrame::Status(status), &format!("01 01 04 {VOTE} 05 01"));
    let meta = SnapshotMeta { last_log_id: last, last_membership: StoredMembership::default() };
    let snapshot = RelayFrame::Snapshot { vote, meta, from: 3 };
    check(&snapshot, &format!("01 02 {VOTE} 01{ID} 000000 00 03"));

    // What the log stores.
    check(&vote, &format!("01 {VOTE}"));
    check(&id, &format!("01 {ID}"));
    let nodes = BTreeMap::from([(node, Placement::new("a", address(1)))]);
    let joint = Membership::new(vec![[node].into(), [node].into()], nodes).unwrap();
    let entry = LogEntry { log_id: id, payload: EntryPayload::Membership(joint) };
    check(&entry, &format!("01 {ID} 02 02 01{NODE} 01{NODE} 01{NODE} 0161 000a000001fb581b 0000"));
}
