//! openraft's network: votes and heartbeats are calls, entries use one stream per follower, and
//! each snapshot has its own stream.
//!
//! This is the sending side. The stream of entries is in `append_stream.rs`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use parking_lot::Mutex;
use quorate_base::codec;
use quorate_base::ids::{NodeId, Placement};
use quorate_net::transport::{Class, Peer};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::append_stream::{AppendResult, AppendStream, unreachable};
use super::lease::Lease;
use super::links::Links;
use super::outbox::Outbox;
use super::raft::{LogId, Types, Vote};
use super::snapshots::SnapshotData;
use super::state::State;
use super::wire::{Answer, AppendResponse, Call, SnapshotDone, SnapshotHeader};

/// How late a heartbeat may be acknowledged, in heartbeat intervals.
const LATE_HEARTBEATS_MAX: u32 = 10;
/// Entries up to this size fit into QUIC's first flight, so asking first would save no time.
const BLIND_SEND_BYTES_MAX: usize = 8 * 1024;

type RpcError = RPCError<Types>;

#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) links: Arc<Links>,
    pub(crate) state: Arc<State>,
    pub(crate) lease: Arc<Lease>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientKind {
    Entries,
    Heartbeat,
}

/// The Raft RPC client for one member.
#[derive(Debug)]
pub(crate) struct Client {
    links: Arc<Links>,
    state: Arc<State>,
    lease: Arc<Lease>,
    target: NodeId,
    placement: Placement,
    kind: ClientKind,
    /// When a heartbeat was last acknowledged after this client had stopped waiting for it.
    late_ack: Arc<Mutex<Option<Instant>>>,
}

impl Network {
    fn client(&self, target: NodeId, node: &Placement, kind: ClientKind) -> Client {
        Client {
            links: Arc::clone(&self.links),
            state: Arc::clone(&self.state),
            lease: Arc::clone(&self.lease),
            target,
            placement: node.clone(),
            kind,
            late_ack: Arc::default(),
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: NodeId, node: &Placement) -> Client {
        self.client(target, node, ClientKind::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Placement) -> Client {
        self.client(target, node, ClientKind::Heartbeat)
    }
}

fn unexpected() -> RpcError {
    RPCError::Unreachable(Unreachable::from_string("refused, or answered with something else"))
}

impl Client {
    fn peer(&self) -> Peer {
        self.links.peer(self.target, &self.placement)
    }

    async fn call(&self, call: &Call, deadline: Duration) -> Result<Answer, RpcError> {
        let answer = self.links.call(&self.peer(), call, deadline).await;
        answer.map_err(|error| unreachable(&error))
    }

    /// Returns the last log id of a large `request`, if the follower has that entry already.
    ///
    /// After a conflict, a leader finds the end of the follower's log by a binary search, and the engine puts
    /// megabytes of entries into every step. Nothing commits until the search ends, which would take
    /// many seconds on a slow link. An empty request that follows the last entry asks the same
    /// question: by Raft's log matching, a follower that accepts it has all earlier entries too.
    async fn already_replicated(
        &self,
        request: &AppendEntriesRequest<Types>,
        heartbeat: Duration,
    ) -> Option<LogId> {
        let last = request.entries.last()?.log_id;
        if codec::size_of(&request.entries) <= BLIND_SEND_BYTES_MAX {
            return None;
        }
        let probe =
            AppendEntriesRequest { prev_log_id: Some(last), entries: Vec::new(), ..*request };
        self.links.record_sent_commit(&probe);
        let answer = self.call(&Call::Append(probe), heartbeat * LATE_HEARTBEATS_MAX).await;
        matches!(answer, Ok(Answer::Append(AppendResponse::Success))).then_some(last)
    }

    /// Sends a heartbeat. If the reply is slow, a recent late acknowledgement stands in for it.
    ///
    /// The engine sends no other heartbeat until this returns, so it waits only one `interval`.
    /// Busy followers would then look like a lost quorum. Commits, leases and reads do not depend
    /// on this reply.
    async fn heartbeat(&self, call: Call, interval: Duration) -> Result<Answer, RpcError> {
        let links = Arc::clone(&self.links);
        let late_ack = Arc::clone(&self.late_ack);
        let peer = self.peer();
        let (reply_tx, mut reply) = oneshot::channel();
        links.transport.task("heartbeat").spawn(async move {
            let answer = links.call(&peer, &call, interval * LATE_HEARTBEATS_MAX).await;
            let unread = reply_tx.send(answer);
            let is_late = matches!(unread, Err(Ok(Answer::Append(AppendResponse::Success))));
            *late_ack.lock() = is_late.then(Instant::now);
        });
        let has_late_ack =
            || self.late_ack.lock().take().is_some_and(|at| at.elapsed() < interval * 4);
        let answer = match timeout(interval * 3 / 4, &mut reply).await {
            Ok(answer) => answer,
            Err(_) if has_late_ack() => return Ok(Answer::Append(AppendResponse::Success)),
            Err(_) => timeout(interval / 4, reply).await.map_err(|error| unreachable(&error))?,
        };
        answer.map_err(|_| unexpected())?.map_err(|error| unreachable(&error))
    }
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> AppendResult {
        self.links.record_sent_commit(&rpc);
        let prev = rpc.prev_log_id;
        let last = rpc.last_log_id();
        let answer = if self.kind == ClientKind::Heartbeat && rpc.entries.is_empty() {
            self.heartbeat(Call::Append(rpc), option.hard_ttl()).await?
        } else {
            self.call(&Call::Append(rpc), option.hard_ttl()).await?
        };
        let Answer::Append(response) = answer else {
            return Err(unexpected());
        };
        response.for_engine(prev, last).ok_or_else(unexpected)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResult>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        if self.kind == ClientKind::Heartbeat {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            // Await the first request before dialing, because it may need no stream.
            let Some(first) = input.next().await else {
                return Ok(futures_util::stream::empty().boxed());
            };
            if let Some(last) = self.already_replicated(&first, option.hard_ttl()).await {
                return Ok(futures_util::stream::iter([Ok(Ok(Some(last)))]).boxed());
            }
            let peer = self.peer();
            let purpose = self.links.purpose(Class::Append);
            let opened = self.links.transport.open(&peer, purpose).await;
            let (sender, receiver, _) = opened.map_err(|error| unreachable(&error))?;
            // A takeover claim must be marked as shared before any state leaves this node.
            self.links.host.share().map_err(|error| unreachable(&error))?;
            let links = Arc::clone(&self.links);
            let state = Arc::clone(&self.state);
            let outbox = Outbox::new(Arc::clone(&links), state, self.target);
            Ok(AppendStream::new(&links, outbox, (first, input), (sender, receiver))
                .results(links.purges()))
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let Answer::Vote(response) = self.call(&Call::Vote(rpc.into()), option.hard_ttl()).await?
        else {
            return Err(unexpected());
        };
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let Answer::Vote(response) =
            self.call(&Call::PreVote(rpc.into()), option.hard_ttl()).await?
        else {
            return Err(unexpected());
        };
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot) => sent,
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RpcError> {
        // The engine transfers under its vote of the moment, which can be later than the renounced
        // one. If no request is sent, the voters keep their promises and then elect a leader.
        if !self.lease.is_renounced(Some(*rpc.from_leader())) {
            return Err(RPCError::Unreachable(Unreachable::from_string("a lease may still hold")));
        }
        let Answer::TransferLeader(response) =
            self.call(&Call::TransferLeader(rpc), option.hard_ttl()).await?
        else {
            return Err(unexpected());
        };
        Ok(response)
    }
}

impl Client {
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotData>,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let failed = |error: &quorate_net::transport::Error| {
            StreamingError::Unreachable(Unreachable::new(error))
        };
        let failure = |text: &str| StreamingError::Unreachable(Unreachable::from_string(text));
        let idle = self.links.config.snapshot_idle_timeout;
        let purpose = self.links.purpose(Class::Snapshot);
        let opened = self.links.transport.open(&self.peer(), purpose).await;
        let (mut sender, mut receiver, _) = opened.map_err(|error| failed(&error))?;
        self.links.host.share().map_err(|error| failure(&error.to_string()))?;
        let header = codec::encode(&SnapshotHeader { vote, meta: snapshot.meta });
        let mut count = 0u64;
        for frame in std::iter::once(Ok(header)).chain(snapshot.snapshot.chunks()) {
            let frame = frame.map_err(|error| failure(&error.to_string()))?;
            sender.send_moving(&mut vec![frame], idle).await.map_err(|error| failed(&error))?;
            count = count.saturating_add(1);
        }
        sender.finish();
        let answer = timeout(idle, receiver.receive()).await;
        let answer = answer.map_err(|_| failure("no answer to a snapshot"))?;
        let answer = answer.map_err(|error| failed(&error))?;
        let answer = answer.ok_or_else(|| failure("a snapshot was not taken"))?;
        let done: SnapshotDone =
            codec::decode(&answer).map_err(|_| failure("a malformed answer to a snapshot"))?;
        tracing::info!(peer = %self.peer().address, frames = count, "sent a snapshot");
        Ok(SnapshotResponse::new(done.vote))
    }
}
