//! A node that has left holds no port and no file, and nothing remains once its handles are gone.

use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::TIMEOUT;
use crate::api::room::{Context, Event, Room};
use crate::api::{Builder, Result};
use crate::node::{Config, Node};

#[derive(Serialize, Deserialize)]
struct Echo {}

impl Room for Echo {
    type Input = ();
    type Output = ();

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<()>) -> Result<()> {
        if matches!(event, Event::Input(..)) { room.reply(&()) } else { Ok(()) }
    }
}

/// Uses the features that start tasks, and returns their handles.
async fn use_everything(node: &Node) -> Result<impl Sized + use<>> {
    let db = node.db();
    db.bound().hset("online", node.id(), "here").await?;
    db.eval::<i64>("return 1", [""; 0], [""; 0]).await?;
    let subscription = db.subscribe::<String>("news").await?;
    let follower = db.follow::<String>("online").await?;
    let claim = node.claim(node.id().to_string().as_bytes()).await?;
    let listener = node.listen(b"service").unwrap();
    let stream = node.connect(node.id(), b"service").await.unwrap();
    let rooms = node.rooms::<Echo>("echo").await?;
    rooms.create("only", Echo {}).await?;
    let mut seat = rooms.join("only", &node.id().to_string()).await?;
    seat.send(()).await?;
    let mut clients = Vec::new();
    for address in [node.redis_address(), node.http_address()].into_iter().flatten() {
        clients.push(TcpStream::connect(address).await.unwrap());
    }
    Ok((subscription, follower, claim, listener, stream, rooms, seat, clients))
}

/// Waits until `remains` returns nothing.
async fn until_empty<T: std::fmt::Debug>(remains: impl Fn() -> Vec<T>) {
    let deadline = Instant::now() + TIMEOUT / 2;
    while let left @ [_, ..] = remains().as_slice() {
        assert!(Instant::now() < deadline, "these remain: {left:?}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Returns the files in `folder` that this process has open, on the systems that list them.
fn open_files(folder: &Path) -> Vec<std::path::PathBuf> {
    let descriptors = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let targets = descriptors.filter_map(|it| std::fs::read_link(it.path()).ok());
    targets.filter(|target| target.starts_with(folder)).collect()
}

/// Starts a node from each builder and lets them end in turn, by a failure if `fails`.
async fn check(folder: &Path, builders: Vec<Builder>, fails: bool) -> Result<()> {
    let mut nodes = Vec::new();
    for builder in builders {
        let start = builder.http("127.0.0.1:0").redis("127.0.0.1:0").start();
        let node = timeout(TIMEOUT, start).await.unwrap()?;
        nodes.push((use_everything(&node).await?, node));
    }
    let mut remains = Vec::new();
    for (_, node) in nodes.iter().rev() {
        if fails {
            node.fail("planted");
        }
        node.leave().await;
        // Another test may take the port, but not for long.
        until_empty(|| Vec::from_iter(UdpSocket::bind(node.address()).err())).await;
        let tasks = Arc::downgrade(&node.task_owner().faults);
        remains.push((tasks, Arc::downgrade(node.consensus().notifications())));
    }
    until_empty(|| open_files(folder)).await;

    drop(nodes);
    for (tasks, state) in remains {
        until_empty(|| tasks.upgrade().map(|it| it.running()).unwrap_or_default()).await;
        until_empty(|| Vec::from_iter(tasks.upgrade().map(|_| "the node"))).await;
        until_empty(|| Vec::from_iter(state.upgrade().map(|_| "the state"))).await;
    }
    Ok(())
}

fn url(options: &str) -> String {
    let port = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    format!("quorate://{}@127.0.0.1:{port}/game?{options}", "5e".repeat(32))
}

#[tokio::test]
async fn nodes_of_one_machine_are_freed() -> Result<()> {
    for fails in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let builder = || Node::builder().folder(folder.path());
        check(folder.path(), vec![builder(), builder(), builder()], fails).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_node_with_a_data_folder_is_freed() -> Result<()> {
    for fails in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.node.data_dir = Some(folder.path().join("data"));
        config.consensus.snapshot_log_bytes.0 = 1024;
        check(folder.path(), vec![Node::builder().config(config)], fails).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_replica_with_a_store_and_a_light_node_are_freed() -> Result<()> {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("store");
    std::fs::create_dir(&store).unwrap();
    let url = url(&format!("store=file://{}", store.display()));
    let builder = |url: &str| Node::builder().url(url).folder(folder.path().join("meet"));
    check(folder.path(), vec![builder(&url), builder(&format!("{url}&copy=never"))], false).await
}
