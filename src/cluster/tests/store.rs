//! Runs openraft's storage suite on the Raft log, in memory and on a simulated disk, and tests
//! reopening a node's data folder.

use std::sync::Arc;

use openraft::StorageError;
use openraft::entry::RaftEntry;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::VoteRequest;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::vote::RaftLeaderId;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::time::Clock;
use quorate_data::keyspace::{Keyspace, Limits};
use quorate_disk::locks::Place;
use quorate_disk::log::{Disk, Error, SimDisk, Survival};
use quorate_net::transport::MemoryNetwork;
use quorate_raft::replica::cluster_time::ClusterTime;
use quorate_raft::replica::log::LogStore;
use quorate_raft::replica::machine::{ApplyGate, StateMachine};
use quorate_raft::replica::raft::{LogEntry, LogId, SnapshotMeta, Types, Vote};
use quorate_raft::replica::state::State;
use quorate_raft::replica::store::Store;
use quorate_raft::replica::test_hook::TestHookSlot;
use quorate_raft::replica::wire::{Answer, Call};
use quorate_raft::session::clients::Clients;
use quorate_raft::session::notices;
use quorate_raft::session::pending::PendingWrites;

use super::{TEST_TIMEOUT, address, node, node_with_store, until};
use crate::{Config, Timing};

struct Builder {
    is_on_disk: bool,
}

impl StoreBuilder<Types, LogStore, StateMachine> for Builder {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<Types>> {
        let node = NodeId::from_random(1);
        let store = if self.is_on_disk {
            Store::open(Arc::new(SimDisk::new()), node).expect("an empty disk opens")
        } else {
            Store::in_memory(node)
        };
        let (outbox, _) = notices::channel();
        let pending = PendingWrites::new(node, Clients::default(), 1 << 20, outbox);
        let state = Arc::new(State::new(
            crate::AdoptedSettings::new(quorate_data::command::settings::Settings::default()),
            pending,
            TestHookSlot::default(),
            ClusterTime::new(Clock::system(), 0),
        ));
        Ok(((), store.log, StateMachine::new(state, ApplyGate::default(), store.snapshots)))
    }
}

#[tokio::test(start_paused = true)]
async fn memory_passes_the_suite() {
    Suite::test_all(Builder { is_on_disk: false }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn disk_passes_the_suite() {
    Suite::test_all(Builder { is_on_disk: true }).await.unwrap();
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: NodeId::from_random(1) }.to_committed(), index)
}

fn open(disk: &SimDisk) -> Result<Store, Error> {
    Store::open(Arc::new(disk.clone()), NodeId::from_random(9))
}

/// Returns a disk with ten entries and a term-3 vote in formation `first`, and a snapshot of the
/// first eight entries in `formation`.
async fn populated_disk(first: FormationId, formation: FormationId) -> SimDisk {
    let disk = SimDisk::new();
    let mut store = open(&disk).unwrap();
    store.log.set_formation(first);
    store.log.save_vote(&Vote::new(3, NodeId::from_random(1))).await.unwrap();
    let entries = (0..10).map(|index| LogEntry::new_blank(id(3, index)));
    store.log.append(entries, IOFlushed::noop()).await.unwrap();
    let meta = SnapshotMeta { last_log_id: Some(id(3, 7)), ..SnapshotMeta::default() };
    let snapshot = Arc::new(Keyspace::new(Limits::default()).snapshot());
    store.snapshots.save(meta, formation, snapshot).await.unwrap();
    disk
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_formation_change_completes_on_open() {
    let first = FormationId::first(7);
    let store = open(&populated_disk(first, first).await).unwrap();
    let mut log = store.log.clone();
    let node = store.node();
    assert_eq!((store.formation(), node), (Some(first), NodeId::from_random(9)));
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(id(3, 9)));

    let next = first.next(8);
    let disk = populated_disk(first, next).await;
    for _ in 0..2 {
        // The second open must change nothing.
        let store = open(&disk).unwrap();
        assert_eq!(store.formation(), Some(next));
        let mut log = store.log.clone();
        let state = log.get_log_state().await.unwrap();
        assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(3, 7)), Some(id(3, 7))));
        assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(4, node)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_without_its_snapshot_and_a_snapshot_without_its_log_are_refused() {
    let formation = FormationId::first(7);
    let disk = populated_disk(formation, formation).await;
    open(&disk).unwrap().log.purge(id(3, 7)).await.unwrap();
    open(&disk).unwrap();
    for (prefix, expected) in [("snapshot-", "a snapshot: missing"), ("log-", "the log: missing")] {
        let disk = disk.fork();
        for name in disk.list().unwrap().iter().filter(|name| name.starts_with(prefix)) {
            disk.remove(name).unwrap();
        }
        let error = open(&disk).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_refuses_votes_for_one_election_timeout() {
    let network = MemoryNetwork::new(1);
    let disk = SimDisk::new();
    let number = 1;
    let config = Config::default();
    let locks = &Place::Nowhere;
    let first =
        node_with_store(&network, number, config.clone(), locks, open(&disk).unwrap()).await;
    first.consensus.form_alone().await.unwrap();
    until("a session", || first.consensus.session().is_some()).await;
    let formation = first.consensus.formation().unwrap();
    network.remove(address(number));
    let disk = disk.power_cut(Survival::Everything);
    let challenger = node(&network, 2).await;
    challenger.consensus.shared.replica.links.set_formation(formation);
    let restarted = node_with_store(&network, 3, config, locks, open(&disk).unwrap()).await;
    let request =
        || VoteRequest::new(Vote::new(90, challenger.candidate.node), Some(id(90, 1_000))).into();
    let links = Arc::clone(&challenger.consensus.shared.replica.links);
    let peer = links.peer(NodeId::from_random(9), &restarted.candidate.placement);
    for call in [Call::Vote(request()), Call::PreVote(request())] {
        let answer = links.call(&peer, &call, TEST_TIMEOUT).await.unwrap();
        assert!(matches!(answer, Answer::Refused { .. }), "{answer:?}");
    }
    tokio::time::sleep(Timing::default().election_max).await;
    let answer = links.call(&peer, &Call::PreVote(request()), TEST_TIMEOUT).await.unwrap();
    assert!(matches!(answer, Answer::Vote(_)), "{answer:?}");
}

#[tokio::test(start_paused = true)]
async fn start_numbers_increase_even_if_the_clock_goes_back() {
    let disk = SimDisk::new();
    let start = async |disk: &SimDisk, now| {
        let store = Store::open(Arc::new(disk.clone()), NodeId::from_random(1)).expect("opens");
        store.begin(now).await.expect("written")
    };
    assert_eq!(start(&disk, 1_000).await, 1_000);
    let disk = disk.power_cut(Survival::Nothing);
    assert_eq!(start(&disk, 400).await, 1_001);
    let disk = disk.power_cut(Survival::Nothing);
    assert_eq!(start(&disk, 2_000).await, 2_000);
    assert_eq!(
        Store::in_memory(NodeId::from_random(1)).begin(7).await.expect("nothing to write"),
        7
    );
}
