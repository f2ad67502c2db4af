//! Golden bytes of the disk and wire formats that contain openraft's types.
//!
//! `QUORATE_GOLDEN=write cargo test golden` rewrites `golden.txt`. Invariant: a new version of
//! openraft changes none of these bytes.

use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderRequest, VoteRequest, VoteResponse,
};

use super::*;
use crate::codec::encode;
use crate::command::Entry;
use crate::consensus::replica::raft::{
    LogEntry, LogId, Membership, Proposal, SnapshotMeta, StoredMembership, Types, Vote,
};
use crate::consensus::replica::wire::{Call, SnapshotHeader, Support};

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
        AppendEntriesResponse::<Types>::Success,
        AppendEntriesResponse::PartialSuccess(last),
        AppendEntriesResponse::Conflict,
        AppendEntriesResponse::HigherVote(vote),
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
        ("vote =>", encode(&Call::Vote(VoteRequest::new(vote, last)))),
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
    let path = path.join("src/consensus/tests/golden.txt");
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
