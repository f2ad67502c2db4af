//! Receives the consensus requests of other nodes, and dispatches them: votes, heartbeats, entries,
//! snapshots, read indexes, sessions, joins and forwarded writes.
//!
//! Raft messages are accepted only from the same *formation*, which is one unbroken Raft history.
//! Bad input from a peer ends only that peer's stream.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use quorate_base::codec;
use quorate_base::ids::FormationId;
use quorate_base::task::when_woken;
use quorate_data::command::Level;
use quorate_net::transport::{Class, Inbound, serve_calls};
use quorate_raft::observers::intake::Intake;
use quorate_raft::observers::relay;
use quorate_raft::replica::feed_wire::LIGHT_GROUP;
use quorate_raft::replica::raft::Types;
use quorate_raft::replica::wire::{
    Answer, COMMIT_NEXT, Call, MAY_LAG, SnapshotDone, SnapshotHeader,
};
use quorate_raft::requests::{propose, read_index};
use tokio::sync::mpsc;

use crate::light::shared::Light;
use crate::light::{gateway, leader, route};
use crate::recovery::manual_recovery::RecoveryMode::{self, DryRun, Execute};
use crate::recovery::shared::Recovery;
use crate::recovery::{answers, manual_recovery};
use crate::users;

/// Maximum number of concurrent calls from one peer.
const CALLS_MAX: usize = 256;
/// Maximum number of AppendEntries per stream that await the engine's reply.
const APPENDS_MAX: usize = 64;

pub(super) fn serve(light: Arc<Light>, inbound: Inbound) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let shared = Arc::clone(&light.recovery);
        let formation = inbound.purpose.formation;
        if inbound.is_calls {
            let serving = serve_calls(inbound, CALLS_MAX, move |_, request| {
                let light = Arc::clone(&light);
                let task = light.replica.task("incoming call");
                task.watch(async move { answer_bytes(&light, formation, &request).await })
            });
            if let Err(error) = serving.await {
                tracing::debug!(%error, "a peer's calls ended");
            }
            return;
        }
        if !shared.replica.links.is_formation(formation) {
            tracing::debug!(peer = %inbound.remote.address, %formation, "stream of another formation");
            return;
        }
        let class = inbound.purpose.class;
        let is_light = inbound.purpose.group == LIGHT_GROUP;
        let serving = async {
            // An empty node must not switch formations while this stream writes to its engine.
            let _guard = if matches!(class, Class::Append | Class::Snapshot) {
                let Some(guard) = shared.replica.hold_formation(formation).await else {
                    return Ok(());
                };
                Some(guard)
            } else {
                None
            };
            match class {
                Class::Append | Class::Snapshot if !accepts_raft(&shared) => Ok(()),
                Class::Append => serve_append(&shared, inbound).await,
                Class::Snapshot => serve_snapshot(&shared, inbound).await,
                Class::Forward if is_light => route::serve(&light, inbound).await,
                Class::Follow if is_light => gateway::serve(&light, inbound).await,
                Class::Forward => propose::serve(&shared.requests, inbound).await,
                Class::Follow => relay::serve(&shared.observers, inbound).await,
                Class::Gossip | Class::Control | Class::Publish | Class::Tunnel => Ok(()),
            }
        };
        // A stream's data is valid only in the formation in which it was opened.
        let mut following = shared.replica.state.role.watch_following();
        let result = tokio::select! {
            biased;
            () = when_woken(shared.replica.links.wait_left(formation)) => Ok(()),
            _ = when_woken(following.wait_for(|is_following| !is_following)) => Ok(()),
            result = serving => result,
        };
        if let Err(error) = result {
            if class == Class::Snapshot {
                shared.replica.record_error(&error);
            }
            tracing::debug!(%class, %error, "a peer's stream ended");
        }
    })
}

/// Returns `true` if this node accepts Raft messages. A node that must not vote refuses them, so it
/// never catches up as a learner and is never promoted.
///
/// A node that awaits a snapshot refuses them too. It may have erased its log and its vote, and
/// could otherwise vote twice in a term, or for a candidate that lacks committed entries.
fn accepts_raft(shared: &Recovery) -> bool {
    shared.replica.state.awaited_snapshot().is_none()
        && !shared.replica.state.is_light()
        && (shared.replica.local.policy.may_vote || shared.replica.votes())
}

fn refusal(reason: &str) -> Answer {
    Answer::Refused { reason: reason.to_owned() }
}

async fn answer_bytes(light: &Light, formation: FormationId, request: &[u8]) -> Option<Bytes> {
    let call = codec::decode::<Call>(request).ok()?;
    Some(codec::encode(&answer(light, formation, call).boxed().await))
}

async fn answer(light: &Light, formation: FormationId, call: Call) -> Answer {
    let shared = &light.recovery;
    let is_for_all =
        matches!(call, Call::Describe { .. } | Call::Probe { .. } | Call::Applied { .. });
    match call {
        Call::Lookup(lookup) => Answer::Directed(Box::new(light.answer_lookup(lookup))),
        Call::OutagePromise { tenure, waived } => {
            Answer::OutagePromised(shared.store.give_outage_promise(tenure, waived))
        }
        _ if !is_for_all && !shared.replica.state.is_following() => refusal("is a light node"),
        Call::Bootstrap { initiator, formation, settings } => {
            answers::bootstrap(shared, initiator, formation, *settings)
        }
        Call::StoreState => {
            Answer::StoreState(Box::new((shared.store.used_address(), shared.store.state())))
        }
        Call::Describe { support } => shared.requests.describe(support),
        Call::Probe { about, call_back } => shared.answer_probe(&about, call_back).await,
        Call::Resume { founder, from, next } => answers::resume(shared, founder, from, next).await,
        Call::RecoverWithReport { is_dry_run: true } => recover(shared, DryRun).await,
        Call::RecoverWithReport { is_dry_run: false } => recover(shared, Execute).await,
        Call::Withdraw { formation } => {
            shared.bootstrap_promise.withdraw(&shared.replica, formation)
        }
        Call::Reformed { formation, node, placement } => {
            answers::announcement(shared, formation, (node, placement))
        }
        // The calls above work across formations. Those below require the same formation.
        _ if !shared.replica.links.is_formation(formation) => {
            let local = shared.replica.links.formation();
            Answer::Refused { reason: format!("another formation: {formation}, here {local}") }
        }
        Call::Vote(_) | Call::PreVote(_) | Call::Append(_) | Call::TransferLeader(_) => {
            answer_raft(shared, call).await
        }
        Call::Return { node } => answers::admit(shared, node).await,
        Call::Quorum { vote, is_lost } => {
            shared.observers.contact.set_quorum_lost(vote, is_lost);
            Answer::Done
        }
        Call::PermitWithState(request) => shared.store.answer_permit(*request),
        Call::Secure { may_forward } => {
            Answer::Secured(shared.store.secure(formation, may_forward).boxed().await)
        }
        Call::Survey => answers::survey(shared, None).await,
        Call::Yield { to, next } => answers::survey(shared, Some((to, next))).await,
        Call::ReadIndex { node, vote } => read_index::answer(&shared.requests, node, vote).await,
        Call::SessionEnds(it) => Answer::SessionEnds(shared.replica.state.session_ends.answer(it)),
        Call::GivenVote => shared.requests.report_vote().await,
        Call::Clock => Answer::Clock { unix: shared.replica.clock.now() },
        Call::Ready { .. } => Answer::Done,
        Call::Applied { index } => users::answer(&shared.replica, index).await,
        Call::AdvanceTerm { node, vote } => shared.observers.advance_term(node, vote).await,
        Call::Light(_)
        | Call::Open { .. }
        | Call::Renew { .. }
        | Call::Leave { .. }
        | Call::Dead { .. }
        | Call::Raise { .. }
        | Call::KillScript => leader::answer(light, call).await,
    }
}

async fn recover(shared: &Arc<Recovery>, mode: RecoveryMode) -> Answer {
    // Spawned, so that a closed stream cannot cancel the recovery halfway.
    let recovery = manual_recovery::answer(Arc::clone(shared), mode);
    let done = shared.replica.task("manual recovery").spawn(recovery).await;
    done.unwrap_or_else(|error| Answer::Refused { reason: error.to_string() })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`answer` passes only the calls of Raft")]
async fn answer_raft(shared: &Recovery, call: Call) -> Answer {
    if shared.replica.yield_promise.is_active() {
        return refusal("promised to follow another formation");
    }
    if !accepts_raft(shared) {
        return refusal("takes no part in Raft now");
    }
    let refused = |error: &dyn std::error::Error| Answer::Refused { reason: error.to_string() };
    match call {
        Call::Vote(_) | Call::PreVote(_) if !shared.replica.gate.is_open() => {
            refusal("back for too short a time to vote")
        }
        Call::Vote(request) => {
            let request = request.for_engine(shared.replica.log.vote());
            match shared.replica.raft().vote(request).await {
                Ok(response) => Answer::Vote(response),
                Err(error) => refused(&error),
            }
        }
        Call::PreVote(request) => {
            match shared.replica.raft().pre_vote(request.for_engine(None)).await {
                Ok(response) => Answer::Vote(response),
                Err(error) => refused(&error),
            }
        }
        Call::Append(request) => match shared.replica.raft().append_entries(request).await {
            Ok(response) => {
                if response.is_ok() {
                    shared.observers.contact.record_direct(|| shared.replica.log.vote());
                }
                Answer::Append(response.into())
            }
            Err(error) => refused(&error),
        },
        Call::TransferLeader(request) => {
            match shared.replica.raft().handle_transfer_leader(request).await {
                Ok(response) => Answer::TransferLeader(response),
                Err(error) => refused(&error),
            }
        }
        _ => refusal("not a message of Raft"),
    }
}

/// Passes a leader's entries to the engine, and sends its replies back in order.
///
/// A [`COMMIT_NEXT`] frame says that this node and the leader are a majority for the next request.
/// This node then commits those entries itself, which saves its clients a round trip.
async fn serve_append(
    shared: &Arc<Recovery>,
    inbound: Inbound,
) -> Result<(), quorate_net::transport::Error> {
    let Inbound { mut sender, receiver, .. } = inbound;
    // Holds one item per request in flight: `Some(vote)` if this node may commit it on its own.
    let (commit, mut commits) = mpsc::channel(APPENDS_MAX);
    let reading = (Arc::clone(shared), receiver, commit);
    let requests = futures_util::stream::unfold(reading, |(shared, mut receiver, commit)| async {
        let mut next =
            async || receiver.receive().await.map_err(|e| shared.replica.record_error(&e)).ok()?;
        let mut frame = next().await?;
        let is_delegated = frame == COMMIT_NEXT;
        if is_delegated {
            frame = next().await?;
        }
        let request = codec::decode::<AppendEntriesRequest<Types>>(&frame);
        let request =
            request.map_err(|error| shared.replica.cannot_read("log entries", &error)).ok()?;
        shared.replica.check_entries(&request).ok()?;
        commit.send(is_delegated.then_some(request.vote)).await.ok()?;
        Some((request, (shared, receiver, commit)))
    });
    let raft = shared.replica.raft();
    let mut results = Box::pin(raft.stream_append(Box::pin(requests)));
    let mut frames = Vec::new();
    while let Some(Ok(result)) = results.next().await {
        if result.is_ok() {
            shared.observers.contact.record_direct(|| shared.replica.log.vote());
        }
        // The wire has no room for the engine's hint about a conflict.
        let result: StreamAppendResult<Types> = result.map_err(Into::into);
        frames.extend(may_lag(shared).then_some(MAY_LAG));
        frames.push(codec::encode(&result));
        sender.send_all(&mut frames).await?;
        // Commit only after the append has succeeded: the engine trusts `leader_commit` even in a
        // request that it rejects.
        if let (Ok(Some(vote)), Ok(last)) = (commits.try_recv(), &result) {
            let prev_log_id = *last;
            let leader_commit = *last;
            let entries = Vec::new();
            let committed = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit };
            // If the engine has stopped, `results` ends too.
            let _stopped = raft.append_entries(committed).await;
        }
    }
    sender.finish();
    Ok(())
}

/// Returns `true` if the leader may send entries to this follower a few milliseconds late.
fn may_lag(shared: &Recovery) -> bool {
    let replica = &shared.replica;
    replica.state.level() >= Level::V0_9
        && replica.local.policy.continue_after.is_none()
        && shared.observers.followers.active_count() == 0
        && !replica.state.has_listeners()
}

async fn serve_snapshot(
    shared: &Arc<Recovery>,
    inbound: Inbound,
) -> Result<(), quorate_net::transport::Error> {
    let Inbound { mut sender, mut receiver, .. } = inbound;
    let Some(first) = receiver.receive().await? else {
        return Ok(());
    };
    let header =
        codec::decode(&first).map_err(|error| shared.replica.cannot_read("a snapshot", &error));
    let Ok(SnapshotHeader { vote, meta }) = header else {
        return Ok(());
    };
    let mut partial = None;
    let mut intake = Intake::new(&shared.replica, &mut partial);
    let mut result = intake.begin_snapshot(vote, meta, 0);
    while result.is_ok()
        && let Some(chunk) = receiver.receive().await?
    {
        result = intake.add_chunk(&chunk);
    }
    if result.is_ok() {
        result = intake.install().await;
    }
    match result {
        Ok(()) => {
            sender.send(codec::encode(&SnapshotDone { vote })).await?;
            sender.finish();
        }
        Err(reason) => tracing::warn!(reason, "could not install a snapshot"),
    }
    Ok(())
}
