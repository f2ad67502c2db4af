//! Appends batches to the leader's log in the order of their arrival.
//!
//! Stamps each batch with the cluster's time, whether it comes from this node's writer or from
//! another node. Invariant: after a batch is refused, no later batch from the same source is
//! accepted.

use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use openraft::errors::ClientWriteError;
use quorate_base::codec;
use quorate_base::ids::{NodeId, SessionId};
use quorate_data::command::{Action, Level};
use quorate_net::transport::{Error, Inbound};
use tokio::sync::mpsc;

use super::order::ProposeError;
use super::shared::Requests;
use crate::replica::wire::{BatchRejection, ForwardedBatch};

/// Maximum number of uncommitted batches per source.
const IN_FLIGHT_MAX: usize = 64;

/// Proposes the batches that `source` sends, until `inbox` closes or one fails. Returns the first
/// serial that is certain to have no effect, if known.
pub async fn run(
    shared: &Requests,
    source: NodeId,
    inbox: &mut mpsc::Receiver<ForwardedBatch>,
) -> Option<u64> {
    let mut in_flight = FuturesOrdered::new();
    loop {
        tokio::select! {
            biased;
            Some((serial, outcome)) = in_flight.next(), if !in_flight.is_empty() => match outcome {
                Ok(Ok(_)) => {}
                Ok(Err(ClientWriteError::ForwardToLeader(_))) => return Some(serial),
                Ok(Err(_)) | Err(_) => return None,
            },
            batch = inbox.recv(), if in_flight.len() < IN_FLIGHT_MAX => {
                let ForwardedBatch { session, serial, acknowledged, requests } = batch?;
                // The entry that raised the level may be unapplied here, or lost in a recovery.
                if requests.iter().any(|it| it.level() > Level::V0_2 && it.level() > shared.replica.state.level()) {
                    return Some(serial);
                }
                shared.session_clocks.touch(session);
                let is_open = |session| shared.replica.state.node_of(session).is_some();
                shared.replica.links.record_source(session, source, is_open);
                if !shared.sync_unix_time().await {
                    return Some(serial);
                }
                if shared.is_eviction_enabled() {
                    shared.evict_before((session, serial), &requests).boxed().await;
                }
                let action = Action::Batch { session, serial, acknowledged, requests };
                let mut order = shared.order.state.lock().await;
                match shared.append_locked(&mut order, action).await {
                    Ok(outcome) => {
                        // Renew again: a batch with scripts may have waited for a commit.
                        // Do so under the lock, so that an expiry that waits for it sees this.
                        shared.session_clocks.touch(session);
                        in_flight.push_back(async move { (serial, outcome.await) });
                    }
                    Err(ProposeError::NotLeader) => return Some(serial),
                    Err(ProposeError::Stopped) => return None,
                }
            }
        }
    }
}

/// Serves another node's writer.
pub async fn serve(shared: &Requests, inbound: Inbound) -> Result<(), Error> {
    let Inbound { mut sender, mut receiver, remote, .. } = inbound;
    let (outbox, mut inbox) = mpsc::channel(IN_FLIGHT_MAX);
    // Returns `Some(refused_from)` if a batch cannot be decoded.
    let read = async {
        while let Some(frame) = receiver.receive().await? {
            match codec::decode::<ForwardedBatch>(&frame) {
                Ok(batch) => _ = outbox.send(batch).await,
                Err(error) => return Ok(Some(reject_batch(shared, &remote.name, &frame, &error))),
            }
        }
        Ok::<_, Error>(None)
    };
    let refused_from = tokio::select! {
        refused_from = run(shared, remote.id, &mut inbox) => refused_from,
        ended = read => match ended? {
            Some(refused_from) => refused_from,
            None => return Ok(()),
        },
    };
    sender.send(codec::encode(&BatchRejection { refused_from })).await?;
    sender.finish();
    Ok(())
}

/// Logs an undecodable batch once and returns its serial. Its callers then learn that it had no
/// effect, and later batches can proceed.
fn reject_batch(shared: &Requests, peer: &str, frame: &[u8], error: &codec::Error) -> Option<u64> {
    let batch = codec::decode_prefix::<(SessionId, u64)>(frame).ok().map(|(batch, _)| batch);
    if shared.unreadable_batch.lock().replace(batch) != Some(batch) {
        let release = env!("CARGO_PKG_VERSION");
        tracing::error!(peer, %error, "this leader (quorate {release}) cannot read a forwarded write, and refuses it");
    }
    batch.map(|(_, serial)| serial)
}
