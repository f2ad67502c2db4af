//! Lets a replica serve *light nodes*, which have no copy of the state. It accepts them, runs their
//! queries, and tells them of changes in the cluster.
//!
//! The replica is then their *gateway*, and has an ordered stream, a *feed*, to each.
//! `replica/feeds.rs` queues the outcomes of log entries on it. Invariant: an answer is queued
//! behind the outcomes of all entries that it may reflect. The gateway confirms a light node's read
//! as it does its own.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use quorate_base::codec;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::ordered::OrdMap;
use quorate_base::time::{beat, timeouts};
use quorate_net::transport::{Error, FrameSender, Inbound};
use quorate_raft::replica::engine::Phase;
use quorate_raft::replica::feed_wire::{
    Beginning, Cursor, Down, Figures, GatewayStatus, MessageReader, QUESTIONS_MAX, Question, Up,
    closed,
};
use quorate_raft::replica::feeds::{Feed, Feeds};
use quorate_raft::replica::role::LocalRole;
use quorate_raft::requests::reads;
use tokio::time::{Instant, timeout};

use super::leader;
use super::shared::{CROWD, Light};

/// How long a light node may take to start its feed, and this node to catch up with it.
const START_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT;
const NEWS_INTERVAL: Duration = timeouts::POLL_INTERVAL;
/// Interval for figures, and for new sessions in a large fleet.
const SLOW_NEWS_INTERVAL: Duration = Duration::from_secs(2);
const LEADER_CALL_MAX: Duration = Duration::from_secs(30);

/// Removes a feed from the gateway on drop.
struct Registration<'a> {
    feeds: &'a Feeds,
    node: NodeId,
    feed: Arc<Feed>,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.feeds.remove(self.node, &self.feed);
    }
}

/// Serves a light node's feed until it ends. To refuse the node, ends the stream.
pub(crate) async fn serve(shared: &Light, inbound: Inbound) -> Result<(), Error> {
    let Inbound { mut sender, receiver, remote, purpose, .. } = inbound;
    let replica = &shared.replica;
    let mut reader = MessageReader::new(receiver);
    let start = async {
        let Up::Hello { is_urgent } = reader.next(|| ()).await? else { return Ok(None) };
        if !accepts(shared, is_urgent) {
            return Ok(None);
        }
        sender.send(codec::encode(&Down::Ready)).await?;
        let Up::Start(cursor) = reader.next(|| ()).await? else { return Ok(None) };
        // Catch up with what the node has seen elsewhere, or its reads could go back in time.
        let is_caught_up = replica.state.applied().wait_for(|it| *it >= cursor.index).await.is_ok();
        Ok::<_, Error>(is_caught_up.then_some(cursor))
    };
    let Some(cursor) = timeout(START_TIMEOUT, start).await.unwrap_or(Ok(None))? else {
        return Ok(());
    };
    let Some(_copy) = replica.copy.hold() else { return Ok(()) };
    let begun = replica.between_entries(|| begin(shared, remote.id, purpose.formation, cursor));
    let Some(registration) = begun.flatten() else { return Ok(()) };
    tokio::select! {
        biased;
        result = answer_all(shared, &registration.feed, &mut reader) => result,
        result = send_all(shared, &registration.feed, &mut sender) => result,
    }
}

/// Returns `true` if this replica takes a light node. An urgent node has found no other gateway, so
/// it is accepted even without a leader or during a leave.
fn accepts(shared: &Light, is_urgent: bool) -> bool {
    let replica = &shared.replica;
    let recovery = &shared.recovery;
    let can_serve = replica.is_member()
        && matches!(replica.engines.phase(), Phase::Running(_))
        && replica.state.role.get() == LocalRole::Replica;
    can_serve
        && (is_urgent || recovery.is_current() && recovery.has_leader() && !shared.is_closing())
}

/// Registers a feed, and queues the state of the node's session as its first message.
///
/// Call it inside `between_entries`, or the feed misses an entry that is applied between reading
/// the state and registering. Returns `None` if this replica is behind `cursor` or in another
/// formation.
fn begin(
    shared: &Light,
    node: NodeId,
    formation: FormationId,
    cursor: Cursor,
) -> Option<Registration<'_>> {
    let state = &shared.replica.state;
    let history = shared.replica.links.history();
    let feeds = &state.feeds;
    let position = state.applied_position()?;
    let index =
        Some(position.index).filter(|it| *it >= cursor.index && history.formation == formation)?;
    let excerpt = state.with(|it| it.excerpt(node));
    let config = state.cluster_config();
    let session = excerpt.session.as_ref().map(|(id, _)| *id);
    // If the node's session has ended meanwhile, it needs the final state to restore its values.
    let ended =
        cursor.session.filter(|it| Some(*it) != session).and_then(|it| feeds.recall(node, it));
    let kept = state.roster.all.borrow().range(..=cursor.roster).map(|(id, _)| *id).collect();
    let feed = feeds.create(session, cursor.roster);
    feed.push_roster(&state.roster, &[], |roster| {
        Down::Begin(Box::new(Beginning { index, history, config, ended, excerpt, kept, roster }))
    });
    feed.push(&Down::Position(position));
    debug_assert!(state.applied_index() == index, "a feed must begin between two entries");
    feed.push(&Down::Figures(figures(shared)));
    publish_status(shared);
    let status = shared.status.lock();
    feed.push(&Down::Status(status.clone(), state.time.now()));
    feeds.insert(node, Arc::clone(&feed));
    Some(Registration { feeds, node, feed })
}

async fn send_all(shared: &Light, feed: &Feed, sender: &mut FrameSender) -> Result<(), Error> {
    while let Some(mut frames) = feed.take().await {
        sender.send_moving(&mut frames, shared.replica.config.snapshot_idle_timeout).await?;
    }
    Err(closed("the gateway has closed the feed"))
}

/// Answers the node's pings and questions until the stream fails. Questions run concurrently, so
/// that a blocking one holds up neither the others nor the pings.
async fn answer_all(shared: &Light, feed: &Feed, reader: &mut MessageReader) -> Result<(), Error> {
    let replica = &shared.replica;
    let mut running = FuturesUnordered::new();
    let mut handles = OrdMap::<u64, AbortHandle>::new();
    let mut sent_figures = None;
    loop {
        let message = tokio::select! {
            biased;
            Some(result) = running.next() => {
                if let Ok((id, body)) = result {
                    handles.remove(&id);
                    // The answer may reflect an entry whose outcome is still being queued.
                    let index = replica.between_entries(|| replica.state.applied_index());
                    let (body, index) = Option::zip(body, index).ok_or_else(|| closed("cannot answer"))?;
                    feed.push(&Down::Answer { id, index, body });
                }
                continue;
            }
            message = reader.next(|| feed.is_heard.store(true, Ordering::Relaxed)) => message?,
        };
        match message {
            Up::Ping { is_late } => {
                feed.is_late.store(is_late, Ordering::Relaxed);
                feed.push(&Down::Status(shared.status.lock().clone(), replica.state.time.now()));
                let figures = shared.figures.lock().clone();
                if let Some(figures) = figures.filter(|it| sent_figures.as_ref() != Some(it)) {
                    feed.push(&Down::Figures(Figures::clone(sent_figures.insert(figures))));
                }
            }
            Up::Ask { id, question } if running.len() < QUESTIONS_MAX * 2 => {
                let (work, handle) =
                    abortable(async move { (id, answer(shared, feed, question).await) });
                handles.insert(id, handle);
                running.push(work);
            }
            Up::Cancel { id } => handles.remove(&id).iter().for_each(AbortHandle::abort),
            Up::Hello { .. } | Up::Start(_) | Up::Ask { .. } => {
                return Err(Error::Malformed { what: "message of a feed" });
            }
        }
    }
}

/// Returns the encoded answer to `question`. `None` ends the feed.
async fn answer(shared: &Light, feed: &Feed, question: Question) -> Option<Bytes> {
    let replica = &shared.replica;
    let state = &shared.replica.state;
    Some(match question {
        Question::Query(query) => shared.handler.get()?(query).await,
        Question::Confirm => {
            let deadline = Instant::now() + replica.config.request_timeout;
            let at = reads::confirm_by(&shared.requests, &shared.reads, deadline).boxed().await;
            feed.push_roster(&state.roster, &state.feeds.ended.lock(), Down::Roster);
            codec::encode(&at.ok())
        }
        Question::Leader { call, timeout } => {
            let call = codec::decode(&call).ok()?;
            codec::encode(&leader::call(shared, call, timeout.min(LEADER_CALL_MAX)).boxed().await)
        }
    })
}

/// Sends the gateway's status to all light nodes, if it has changed.
fn publish_status(shared: &Light) {
    let replica = &shared.replica;
    let recovery = &shared.recovery;
    let leader = recovery.observers.leader().filter(|_| recovery.has_leader()).map(|(id, _)| id);
    let has_route = leader.is_some() && shared.route.borrow().is_some();
    let status = GatewayStatus {
        leader,
        term: replica.log.vote().map_or(0, |vote| vote.leader_id.term),
        has_route,
        is_closing: shared.is_closing(),
        is_far: leader.is_some_and(|id| replica.links.peers.is_far(id)),
        halted: recovery.halt_reason(),
        offset: replica.state.with(|keyspace| keyspace.offset()),
    };
    // Held to the end, so that an older status cannot overtake a newer one.
    let mut last = shared.status.lock();
    if std::mem::replace(&mut *last, status) != *last {
        replica.state.feeds.push_to_all(&Down::Status(last.clone(), replica.state.time.now()));
    }
}

fn figures(shared: &Light) -> Figures {
    let demand = shared.requests.demand();
    shared.replica.state.with(|keyspace| Figures {
        usage: keyspace.usage(),
        demand,
        sizes: keyspace.sizes(),
        kinds: keyspace.kinds().into_iter().map(|(kind, count)| (kind.to_owned(), count)).collect(),
        waiting: keyspace.waiting(),
        is_evictable: keyspace.is_evictable(),
    })
}

/// Notifies the light nodes of changes in the status and the sessions, a few at a time.
pub(crate) async fn send_news(shared: Arc<Light>) {
    let feeds = &shared.replica.state.feeds;
    let roster = &shared.replica.state.roster;
    let mut open = feeds.open.subscribe();
    let mut replicas = roster.replicas.subscribe();
    let mut sessions = shared.replica.state.sessions();
    let mut route = shared.route.subscribe();
    let mut slow_at = Instant::now();
    while open.wait_for(|open| !open.is_empty()).await.is_ok() {
        publish_status(&shared);
        let is_slow_round = Instant::now() >= slow_at;
        if is_slow_round {
            slow_at = Instant::now() + SLOW_NEWS_INTERVAL;
            *shared.figures.lock() = Some(Arc::new(figures(&shared)));
        }
        let has_new_replicas = replicas.borrow_and_update().has_changed();
        // Between entries, a feed cannot begin with a session whose end this round takes.
        shared
            .replica
            .between_entries(|| {
                let all = feeds.all();
                let last = roster.last();
                let mut ended = feeds.ended.lock();
                let tells_opened = is_slow_round || roster.len() <= CROWD;
                for feed in all {
                    if has_new_replicas || !ended.is_empty() || tells_opened && feed.is_behind(last)
                    {
                        feed.push_roster(roster, &ended, Down::Roster);
                    }
                }
                ended.clear();
            })
            .unwrap_or_else(|| replicas.mark_changed());
        tokio::select! {
            biased;
            _ = route.changed() => {}
            () = async {
                let _is_stopped = sessions.changed().await.is_err();
                beat::next(NEWS_INTERVAL).await;
            } => {}
            () = beat::next(shared.requests.observers.poll_interval()) => {}
        }
    }
}
