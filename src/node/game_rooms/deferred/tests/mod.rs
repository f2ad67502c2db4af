//! Tests that no read returns an outdated player count while a room's process keeps the new one in
//! memory, whatever happens to that process.

mod indirect;

use std::time::Duration;

use futures_util::future::join_all;
use quorate_cluster::CopyMode;
use quorate_data::command::entry::Watched;
use quorate_data::command::{Operation, Reply, Request};
use quorate_data::keyspace::reserve_group;
use quorate_net::transport::MemoryNetwork;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::table::Mode;
use super::{DEFER_MAX, MARKERS_KEY};
use crate::node::Node;
use crate::node::game_rooms::rooms::RoomTable;
use crate::node::listings::{Conditions, Order, ROOMS_KEY, Row, Search, Sort, Table};
use crate::node::tests::{TEST_TIMEOUT, address, command, config, exec, parts};

const PAUSE: Duration = Duration::from_millis(20);

async fn start(network: &MemoryNetwork, number: u8) -> Node {
    let config = config(number, &[1, 2, 3], 3);
    let copy = if number > 3 { CopyMode::Never } else { CopyMode::Always };
    let node = Node::assemble_with_copy(config, parts(network, number), copy).await.unwrap();
    timeout(TEST_TIMEOUT, node.ready()).await.unwrap();
    node
}

/// Starts three replicas, and then two light nodes.
async fn fleet(network: &MemoryNetwork) -> Vec<Node> {
    let mut nodes = join_all([1, 2, 3].map(|it| start(network, it))).await;
    nodes.extend(join_all([4, 5].map(|it| start(network, it))).await);
    nodes
}

fn row(clients: u32) -> Row {
    Row::from_json(format!(r#"{{"clients":{clients},"roomId":"r"}}"#).into()).unwrap()
}

async fn write(owner: &Node, row: &Row) {
    owner.bound().command(command(&format!("HSET roomcaches r {}", row.json()))).await.unwrap();
}

/// Returns whether `owner` comes to defer the change from one client to `clients`.
async fn defers(owner: &Node, clients: u32) -> bool {
    write(owner, &row(1)).await;
    for _ in 0..100 {
        if owner.counts().defer_count(&row(clients)) {
            return true;
        }
        sleep(PAUSE).await;
    }
    false
}

/// Skips the time for which the nodes remember a reader.
async fn forget_readers(nodes: &[Node]) {
    sleep(PAUSE).await;
    for node in nodes {
        *node.0.counts.readers.read_at.lock() = None;
        *node.0.counts.readers.awaited_at.lock() = None;
        node.0.counts.table.state.lock().stopped_at = None;
    }
}

/// Returns the listing as the log has it.
async fn logged(node: &Node) -> Vec<Row> {
    RoomTable { node, table: &Table::DEFAULT }
        .locate_ids(vec!["r".into()], node.consensus().deadline())
        .await
        .unwrap()
        .unwrap()
}

async fn queried(node: &Node) -> Vec<Row> {
    let search = Search::all(&Conditions::none(), &Sort::none());
    RoomTable { node, table: &Table::DEFAULT }
        .find_rooms(&search, node.consensus().deadline())
        .await
        .unwrap()
        .unwrap()
}

async fn until_listed(reader: &Node, is_listed: bool) -> Vec<Row> {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let rows = queried(reader).await;
        if rows.is_empty() != is_listed {
            return rows;
        }
        assert!(Instant::now() < deadline);
        sleep(PAUSE / 4).await;
    }
}

#[test]
fn a_marker_is_restored_before_the_listings() {
    let place = |key: &'static str| (reserve_group(key.as_bytes()), key);
    assert!(place(MARKERS_KEY) < place(ROOMS_KEY));
}

#[tokio::test(start_paused = true)]
async fn the_first_read_of_each_kind_sees_a_deferred_count() {
    let nodes = fleet(&MemoryNetwork::new(1)).await;
    for (owner, reader) in [(0, 3), (3, 1), (4, 4)].map(|(a, b)| (&nodes[a], &nodes[b])) {
        for pipeline in [
            "HGET roomcaches r",
            "HMGET roomcaches r",
            "HGETALL roomcaches",
            "HVALS roomcaches",
            "HSCAN roomcaches 0",
            "HRANDFIELD roomcaches 1 WITHVALUES",
            "SET a 1;HGET roomcaches r",
            "SET a 1;HGET roomcaches r;SET a 2",
            "COPY roomcaches copy REPLACE;HGET copy r",
            "SADD s caches;SORT s ALPHA GET room*->r",
            "SORT s ALPHA GET room*->r STORE sorted;LINDEX sorted 0",
            "HGETDEL roomcaches FIELDS 1 r",
        ] {
            assert!(defers(owner, 777).await, "{pipeline}");
            assert_eq!(logged(reader).await, [row(1)]);
            let request = |words| Request::One(Operation::new(0, command(words)));
            let replies = reader.execute(pipeline.split(';').map(request).collect()).await;
            assert!(format!("{replies:?}").contains("777"), "{pipeline}: {replies:?}");
            forget_readers(&nodes).await;
        }
        for search in [
            Search::first(&Conditions::none().and("clients", 2), &Sort::none()),
            Search::first(&Conditions::none(), &Sort::none().by("clients", Order::Ascending)),
        ] {
            assert!(defers(owner, 2).await);
            let found = RoomTable { node: reader, table: &Table::DEFAULT }
                .locate_rooms(&search, reader.consensus().deadline())
                .await;
            assert_eq!(found, Ok(Ok(vec![row(2)])));
            forget_readers(&nodes).await;
        }
        assert!(defers(owner, 2).await);
        let revision = reader.watch(0, &[ROOMS_KEY.into()]).await.unwrap();
        let watched = vec![Watched { database: 0, key: ROOMS_KEY.into(), revision }];
        let operations = vec![Operation::new(0, command("HGET roomcaches r"))];
        let replies = reader.execute(vec![Request::Transaction { watched, operations }]).await;
        assert_eq!(replies, [Ok(Reply::Array(vec![Reply::Bulk(row(2).bytes())]))]);
        forget_readers(&nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_deferred_while_somebody_may_look() {
    let nodes = fleet(&MemoryNetwork::new(1)).await;
    queried(&nodes[4]).await;
    assert!(!defers(&nodes[3], 2).await);
    forget_readers(&nodes).await;
    let tracker = nodes[1].caching().track();
    assert!(!defers(&nodes[3], 2).await);
    drop(tracker);
    forget_readers(&nodes).await;
    nodes[2].set_notify_flags("Kh".parse().unwrap());
    assert!(!defers(&nodes[3], 2).await);
}

#[tokio::test(start_paused = true)]
async fn deferring_resumes_when_the_readers_have_gone() {
    let node = crate::node::tests::node(&MemoryNetwork::new(1), 1, &[], 1).await;
    node.ready().await;
    assert!(defers(&node, 2).await);
    assert_eq!(queried(&node).await, [row(2)]);
    sleep(Duration::from_secs(60)).await;
    assert!(!defers(&node, 2).await);
    sleep(Duration::from_secs(30)).await;
    assert!(defers(&node, 3).await);
    sleep(DEFER_MAX + PAUSE).await;
    assert_eq!(logged(&node).await, [row(3)], "a count is written even without a reader");
}

#[tokio::test(start_paused = true)]
async fn a_deferred_count_never_replaces_a_later_write() {
    let nodes = fleet(&MemoryNetwork::new(1)).await;
    let owner = &nodes[3];
    for (writer, later) in [(3, Some(1)), (3, None), (0, Some(5)), (0, None)] {
        assert!(defers(owner, 2).await);
        let locked = Row::from_json(r#"{"clients":2,"roomId":"r","locked":true}"#.into());
        assert!(!owner.counts().defer_count(&locked.unwrap()));
        match later {
            Some(clients) => write(&nodes[writer], &row(clients)).await,
            None => drop(exec(&nodes[writer], "HDEL roomcaches r").await),
        }
        assert_eq!(queried(&nodes[1]).await, Vec::from_iter(later.map(row)));
        forget_readers(&nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_sees_a_lock_that_is_not_written_yet() {
    let nodes = fleet(&MemoryNetwork::new(1)).await;
    let locked = Row::from_json(r#"{"clients":4,"roomId":"r","locked":true}"#.into()).unwrap();
    for owner in &nodes[2..4] {
        assert!(defers(owner, 3).await && owner.counts().keep_until_written(&locked));
        assert_eq!(queried(&nodes[1]).await, std::slice::from_ref(&locked));
        assert!(!owner.counts().keep_until_written(&row(3)), "there is a reader now");
        forget_readers(&nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_off_owner_is_listed_with_its_last_count_or_not_at_all() {
    for number in [3_u8, 4] {
        let network = MemoryNetwork::new(1);
        let nodes = fleet(&network).await;
        let owner = &nodes[usize::from(number - 1)];
        assert!(defers(owner, 2).await);
        network.isolate(address(number));
        assert!(owner.counts().defer_count(&row(3)));
        assert_eq!(logged(&nodes[0]).await, [row(1)], "a join does not wait for the owner");
        assert_eq!(queried(&nodes[0]).await, []);
        network.heal();
        assert_eq!(until_listed(&nodes[0], true).await, [row(3)]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_overwrite_with_the_logged_text_stays() {
    let nodes = fleet(&MemoryNetwork::new(1)).await;
    for writer in [&nodes[0], &nodes[4]] {
        assert!(defers(&nodes[3], 2).await);
        exec(writer, &format!("HSET roomcaches r {}", row(1).json())).await;
        assert_eq!(queried(&nodes[1]).await, [row(1)]);
        forget_readers(&nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_needs_no_link_to_the_owner() {
    for light_owner in [None, Some(3)] {
        let network = MemoryNetwork::new(1);
        let nodes = fleet(&network).await;
        let followers: Vec<_> =
            nodes[..3].iter().filter(|it| it.consensus().leader() != Some(it.id())).collect();
        let owner = light_owner.map_or(followers[0], |at: usize| &nodes[at]);
        let reader = followers[1];
        assert!(defers(owner, 2).await);
        network.cut(owner.address(), reader.address());
        network.cut(reader.address(), owner.address());
        assert_eq!(until_listed(reader, true).await, [row(2)]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_leaves_takes_its_marker_along() {
    let nodes = fleet(&MemoryNetwork::new(1)).await;
    for owner in [&nodes[3], &nodes[2]] {
        assert!(defers(owner, 2).await);
        owner.leave().await;
        assert_eq!(exec(&nodes[0], &format!("HLEN {MARKERS_KEY}")).await, Reply::Integer(0));
        sleep(DEFER_MAX).await;
        assert_eq!(logged(&nodes[0]).await, []);
    }
}

#[tokio::test(start_paused = true)]
async fn a_count_outlasts_a_hang_of_the_program() {
    let nodes = fleet(&MemoryNetwork::new(1)).await;
    for owner in [&nodes[2], &nodes[3]] {
        assert!(defers(owner, 2).await);
        owner.stall_program(Instant::now());
        sleep(DEFER_MAX + Duration::from_secs(1)).await;
        assert_eq!(queried(&nodes[0]).await, []);
        owner.resume_program().await;
        assert_eq!(until_listed(&nodes[0], true).await, [row(2)]);
        forget_readers(&nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn stray_markers_hold_up_no_reader() {
    let nodes = fleet(&MemoryNetwork::new(1)).await;
    let words = format!("HSET {MARKERS_KEY} {} x other x", nodes[0].id());
    nodes[0].bound().command(command(&words)).await.unwrap();
    exec(&nodes[1], &format!("HSET {MARKERS_KEY} {} x", nodes[1].id())).await;
    assert_eq!(nodes[0].0.counts.table.state.lock().mode, Mode::Off);
    assert_eq!(queried(&nodes[2]).await, []);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn reads_see_the_last_acknowledged_count_across_random_cuts() {
    let network = MemoryNetwork::new(1);
    let nodes = fleet(&network).await;
    let mut rng = StdRng::seed_from_u64(1);
    let mut deferred = 0;
    for round in 0..24 {
        let owner = &nodes[round % 5];
        let mut last = row(1);
        write(owner, &last).await;
        for _ in 0..10 {
            last = row(rng.random_range(0..3));
            if rng.random_range(0..4) > 0 && owner.counts().defer_count(&last) {
                deferred += 1;
            } else {
                write(owner, &last).await;
            }
            sleep(PAUSE).await;
        }
        let reader = &nodes[rng.random_range(0..5)];
        let cut = async {
            sleep(Duration::from_millis(rng.random_range(0..4))).await;
            network.isolate(if round % 2 == 0 {
                owner.address()
            } else {
                address(rng.random_range(1..6))
            });
            sleep(Duration::from_millis(rng.random_range(0..3500))).await;
            network.heal();
        };
        let (rows, ()) = tokio::join!(until_listed(reader, true), cut);
        assert_eq!(rows, [last], "round {round}");
        sleep(Duration::from_secs(2)).await;
        forget_readers(&nodes).await;
    }
    assert!(deferred > 40, "{deferred}");
}
