//! Gives a program a live view of a hash or a set: first its contents, then each change. The view
//! is called a *follower*, which has nothing to do with Raft's followers.
//!
//! Each follower has a task. It reads pages from this node's copy of the data, or from a replica if
//! the node has none, and starts again with a snapshot whenever that source ends. Invariant: the
//! follower gets only whole snapshots and whole writes, even if the source ends in the middle of
//! one.
//!
//! Starting again after any gap means that replicas keep no history of changes for followers. The
//! price is that a light node gets the whole key again when its gateway changes.

pub(super) mod gateway;
mod pages;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ids::NodeId;
use quorate_data::command;
use quorate_data::command::{Command, HashCommand, Operation, Reply, Request, SetCommand};
use quorate_data::keyspace::follow::{FieldChange, FollowedKey};
use quorate_net::tunnel;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use self::pages::Pages;
pub(crate) use self::pages::{Page, PageKind};
use super::{Consistency, Error, Node};

const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How often the whole key is read while the gateway does not serve followers.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a follower may fail to start again before that is logged, and logged again.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// How many bytes and pages are fetched ahead of the reader, so that a tick loop finds all changes
/// since its last tick. A larger backlog stays at the replica.
const READ_AHEAD_BYTES: u32 = 1024 * 1024;
const READ_AHEAD_PAGES: usize = 8192;

/// Whole snapshots and whole writes. Each comes with its share of [`READ_AHEAD_BYTES`].
pub(crate) type PageReceiver = mpsc::Receiver<(Page, OwnedSemaphorePermit)>;

/// Starts to follow `key`, and waits until its snapshot begins to arrive.
///
/// Returns the kind of that snapshot, and a channel that closes when the node leaves or fails.
pub(crate) async fn follow_key(
    node: &Node,
    key: FollowedKey,
) -> Result<(PageKind, PageReceiver), Error> {
    let (output, pages) = mpsc::channel(READ_AHEAD_PAGES);
    let (started, start) = oneshot::channel();
    let mut task = FollowTask {
        node: node.clone(),
        key,
        output: output.clone(),
        free_bytes: Arc::new(Semaphore::new(READ_AHEAD_BYTES as usize)),
        started: Some(started),
        partial: Vec::new(),
        last_polled: None,
        failing_since: None,
    };
    let life = node.life().clone();
    node.spawn("follower", async move {
        tokio::select! {
            biased;
            () = life.ends() => {}
            () = output.closed() => {}
            () = Box::pin(task.run()) => {}
        }
    });
    match timeout(node.config().consensus.request_timeout, start).await {
        Ok(Ok(kind)) => Ok((kind, pages)),
        Ok(Err(_ended)) => Err(Error::Stopped),
        Err(_elapsed) => Err(node.quorum().read_error(quorate_cluster::Error::TryAgain)),
    }
}

struct FollowTask {
    node: Node,
    key: FollowedKey,
    output: mpsc::Sender<(Page, OwnedSemaphorePermit)>,
    free_bytes: Arc<Semaphore>,
    started: Option<oneshot::Sender<PageKind>>,
    /// The fields of the pages whose continuation has not arrived yet.
    partial: Vec<FieldChange>,
    /// The last page delivered, if it came from [`Self::poll`].
    last_polled: Option<Page>,
    failing_since: Option<Instant>,
}

impl FollowTask {
    async fn run(&mut self) {
        loop {
            if let Err(error) = self.follow_until_gap().await {
                tracing::debug!(%error, "a follower starts again");
                let since = self.failing_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= WARNING_INTERVAL {
                    *since = Instant::now();
                    tracing::warn!(%error, "a follower cannot read its key, and keeps trying");
                }
            }
            self.partial = Vec::new();
            sleep(RETRY_DELAY).await;
        }
    }

    async fn follow_until_gap(&mut self) -> io::Result<()> {
        let consensus = self.node.consensus();
        if let Some(copy) = consensus.hold_copy() {
            let opened = Pages::open(&self.node, copy, self.key.clone()).await;
            let mut pages = opened.map_err(io::Error::other)?;
            while let Some(page) = pages.next().await {
                self.deliver(page).await;
            }
            return Ok(());
        }
        let mut light = consensus.watch_light();
        let mut gateways = consensus.gateway();
        let gateway = gateways.borrow_and_update().as_ref().and_then(|peer| peer.id);
        let gateway = gateway.ok_or_else(|| io::Error::other("this node has no gateway"))?;
        // A former gateway may be cut off from the leader, and would then just fall silent.
        tokio::select! {
            biased;
            _ = light.wait_for(|is_light| !is_light) => Ok(()),
            _ = gateways.changed() => Ok(()),
            result = self.follow_at(gateway) => result,
        }
    }

    async fn follow_at(&mut self, gateway: NodeId) -> io::Result<()> {
        let mut stream = match Box::pin(self.node.connect(gateway, gateway::SERVICE)).await {
            Ok(stream) => stream,
            Err(tunnel::Error::Refused(_)) => return self.poll().await,
            Err(error) => return Err(io::Error::other(error)),
        };
        gateway::send(&mut stream, codec::encode(&self.key)).await?;
        loop {
            let message = gateway::receive(&mut stream).await?;
            let page = codec::decode(&message).map_err(io::Error::other)?;
            self.deliver(page).await;
        }
    }

    /// Reads the whole key, and delivers it as a snapshot if it has changed.
    ///
    /// A gateway that is leaving refuses followers, but still answers reads.
    /// Without this, a follower would stand still during a deploy.
    async fn poll(&mut self) -> io::Result<()> {
        let (database, key) = self.key.clone();
        let as_hash = Command::Hash(HashCommand::GetAll { key: key.clone() });
        let as_set = Command::Set(SetCommand::Members { key });
        let reads = [as_hash, as_set].map(|it| Request::One(Operation::new(database, it)));
        let replies = Box::pin(self.node.read(&reads, Consistency::Linearizable)).await;
        let page = snapshot_from(&replies.map_err(io::Error::other)?)?;
        self.failing_since = None;
        if self.last_polled.as_ref() != Some(&page) {
            self.deliver(page.clone()).await;
            self.last_polled = Some(page);
        }
        sleep(POLL_INTERVAL).await;
        Ok(())
    }

    /// Joins pages that continue each other, and waits until the follower has room for the result.
    async fn deliver(&mut self, mut page: Page) {
        self.failing_since = None;
        self.last_polled = None;
        if let Some(started) = self.started.take() {
            // The caller may have been cancelled.
            let _gone = started.send(page.kind);
        }
        self.partial.append(&mut page.fields);
        if page.has_more {
            return;
        }
        page.fields = std::mem::take(&mut self.partial);
        let bytes: usize = page.fields.iter().map(FieldChange::size).sum();
        let share = u32::try_from(bytes).unwrap_or(u32::MAX).min(READ_AHEAD_BYTES);
        if let Ok(permit) = Arc::clone(&self.free_bytes).acquire_many_owned(share).await {
            // If the follower was dropped, this task is about to end.
            let _gone = self.output.send((page, permit)).await;
        }
    }
}

/// Converts the replies of `HGETALL` and `SMEMBERS` for the same key.
fn snapshot_from(replies: &[Reply]) -> io::Result<Page> {
    let mut page = Page { kind: PageKind::Snapshot, fields: Vec::new(), has_more: false };
    let entries = match replies {
        [Reply::Map(items), _] => items.chunks(2),
        [_, Reply::Set(items)] => items.chunks(1),
        [Reply::Error(command::Error::WrongType), Reply::Error(command::Error::WrongType)] => {
            return Ok(Page { kind: PageKind::WrongType, ..page });
        }
        _ => return Err(io::Error::other(format!("the gateway has replied {replies:?}"))),
    };
    for entry in entries {
        let (field, value) = match entry {
            [Reply::Bulk(field), Reply::Bulk(value)] => (field.clone(), value.clone()),
            [Reply::Bulk(member)] => (member.clone(), Bytes::new()),
            _ => return Err(io::Error::other("the gateway has sent a malformed field")),
        };
        page.fields.push(FieldChange { field, value: Some(value), has_more: false });
    }
    Ok(page)
}
