//! Forwards the writes and session renewals of *light nodes*, which have no copy of the state, from
//! the replica that serves them (their *gateway*) to the leader.
//!
//! All writes share one stream. Invariant: a gateway never sends a batch again, and reports a batch
//! as refused only if it has passed on nothing from that stream.
//!
//! Writes keep their session and serial number. When the gateway applies the entry, it sends the
//! outcome on the light node's feed. After any break, the light node sends its pending batches
//! again, and the state filters out the repeats.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_base::codec;
use quorate_base::ids::NodeId;
use quorate_base::time::{beat, timeouts};
use quorate_net::transport::{Class, Error, Inbound};
use quorate_raft::replica::wire::{Answer, BatchRejection, Call, ForwardedBatch, LightCall};
use quorate_raft::requests::{propose, writer};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::leader;
use super::shared::Light;

const QUEUE_MAX: usize = 16;
const BACKOFF_MIN: Duration = Duration::from_millis(5);
/// For how many intervals the reports go on after the last feed has ended. They tell the leader that
/// the silence is the light node's, not the gateway's.
const TRAILING_REPORTS: u32 = 12;

/// Keeps a stream to the leader while this node has light nodes.
pub(crate) async fn run(shared: Arc<Light>) {
    let replica = &shared.replica;
    let observers = &shared.requests.observers;
    let mut feeds = replica.state.feeds.open.subscribe();
    let mut backoff = BACKOFF_MIN;
    while feeds.wait_for(|open| !open.is_empty()).await.is_ok() {
        let purpose = replica.links.purpose(Class::Forward);
        let Some((leader, placement)) = observers.leader().filter(|_| shared.recovery.has_leader())
        else {
            sleep(BACKOFF_MIN).await;
            continue;
        };
        let (outbox, mut inbox) = mpsc::channel(QUEUE_MAX);
        let started = Instant::now();
        shared.route.send_replace(Some((purpose.formation, outbox)));
        let send = async {
            if leader == replica.node {
                return propose::run(&shared.requests, replica.node, &mut inbox).await;
            }
            writer::forward(
                &shared.requests,
                &replica.links.peer(leader, &placement),
                purpose,
                &mut inbox,
            )
            .await
        };
        tokio::select! {
            biased;
            () = replica.links.wait_left(purpose.formation) => {}
            () = leader_lost(&shared, leader) => {}
            // A refusal names a serial but no session, so it cannot be passed on.
            _refused_from = send => {}
        }
        drop(inbox);
        shared.route.send_replace(None);
        backoff = if started.elapsed() > timeouts::RETRY_INTERVAL {
            BACKOFF_MIN
        } else {
            timeouts::RETRY_INTERVAL.min(backoff * 2)
        };
        sleep(backoff).await;
    }
}

async fn leader_lost(shared: &Light, leader: NodeId) {
    let observers = &shared.requests.observers;
    let mut metrics = shared.replica.raft().server_metrics();
    while shared.recovery.has_leader() && observers.leader().is_some_and(|(id, _)| id == leader) {
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() { return },
            () = beat::next(observers.poll_interval()) => {}
        }
    }
}

/// Passes the batches from one light node to the shared stream to the leader.
///
/// When it cannot go on, it tells the node whether all batches were refused. Once one was passed
/// on, it may be in the log, and a refusal would wrongly tell its callers that it had no effect.
pub(crate) async fn serve(shared: &Light, inbound: Inbound) -> Result<(), Error> {
    let Inbound { mut sender, mut receiver, remote, purpose, .. } = inbound;
    let route =
        shared.route.borrow().clone().filter(|(formation, _)| *formation == purpose.formation);
    let state = &shared.replica.state;
    let mut refused_from = Some(0);
    while let Some((_, outbox)) = &route {
        let frame = tokio::select! {
            biased;
            () = outbox.closed() => break,
            frame = receiver.receive() => frame?,
        };
        let Some(frame) = frame else { return Ok(()) };
        // Stop here what the leader would refuse, or it would end the stream of all light nodes.
        let is_valid = |batch: &ForwardedBatch| {
            state.node_of(batch.session) == Some(remote.id)
                && batch.requests.iter().all(|it| it.level() <= state.level())
        };
        let Some(batch) = codec::decode(&frame).ok().filter(is_valid) else { break };
        if outbox.send(batch).await.is_err() {
            break;
        }
        refused_from = None;
    }
    sender.send(codec::encode(&BatchRejection { refused_from })).await?;
    sender.finish();
    Ok(())
}

/// Reports to the leader which of this node's light nodes are alive.
///
/// The silence of a light node may therefore be its gateway's fault. So the leader waits three
/// session timeouts instead of one while the gateway is silent, and also for a light node that
/// reports a lack of CPU time. `raft/requests/session_clocks.rs` extends this to ten in a large
/// fleet.
pub(crate) async fn renew(shared: Arc<Light>) {
    let replica = &shared.replica;
    let feeds = &shared.replica.state.feeds;
    let mut open = feeds.open.subscribe();
    let mut ticks = replica.ticker(|it| it.session_timeout / 10);
    while open.wait_for(|open| !open.is_empty()).await.is_ok() {
        let mut empty_reports = 0;
        let mut may_skip = false;
        while empty_reports < TRAILING_REPORTS && !replica.state.is_light() {
            ticks.tick().await;
            let mut heard = feeds.all();
            empty_reports = if heard.is_empty() { empty_reports + 1 } else { 0 };
            // A starved gateway reads pings late, so it must not blame its light nodes.
            let is_late = replica.links.transport.load().slowdown() > 1;
            heard.retain(|feed| feed.is_heard.swap(false, Ordering::Relaxed));
            // A report without sessions only shows that this gateway lives. Every second one does so.
            if std::mem::take(&mut may_skip) && heard.is_empty() && !is_late {
                continue;
            }
            let sessions = heard
                .iter()
                .filter_map(|feed| {
                    feed.session.lock().zip(Some(is_late || feed.is_late.load(Ordering::Relaxed)))
                })
                .collect();
            let call = Call::Light(LightCall::Renew { gateway: replica.node, sessions });
            let answer = leader::call(&shared, call, replica.timing().session_timeout / 4).await;
            // The leader may not have got the report, so repeat these sessions in the next one.
            may_skip = matches!(answer, Some(Answer::Done));
            if !may_skip {
                heard.iter().for_each(|feed| feed.is_heard.store(true, Ordering::Relaxed));
            }
        }
    }
}
