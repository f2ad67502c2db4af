//! The final phase, after all faults have healed: reads and publishes through every node.
//!
//! Any failed operation fails the phase.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::client_pool::{ClientPool, classify_response, perform};
use super::connection::NodeConn;
use super::journal::{Journal, operation};
use super::workload::Workload;
use crate::check::history::{Call, Outcome as Known};
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::wait_for;

/// Timeout per operation, long enough for a machine that is busy with other runs.
const OP_TIMEOUT: Duration = Duration::from_secs(10);
/// How many connections to a node share the reads.
const CONNECTIONS: usize = 8;
/// Timeout for the final messages to reach every subscriber.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay before publishing again if a subscriber missed the message. A link can break seconds after
/// its partition has healed, and lose messages. The checker verifies that this is reported.
const REPUBLISH_DELAY: Duration = Duration::from_secs(1);

/// Reads every live key at every node.
///
/// # Errors
/// When a read fails.
pub(super) async fn read_all(journal: &Arc<Journal>, endpoints: &[Endpoint]) -> Outcome {
    let keys: Vec<String> = journal.live_keys().into_iter().collect();
    let chunk_len = keys.len().div_ceil(CONNECTIONS).max(1);
    let mut readers = JoinSet::new();
    for endpoint in endpoints {
        for part in keys.chunks(chunk_len) {
            readers.spawn(read(Arc::clone(journal), endpoint.clone(), part.to_vec()));
        }
    }
    join_all(readers).await
}

async fn join_all(mut tasks: JoinSet<Outcome>) -> Outcome {
    while let Some(done) = tasks.join_next().await {
        done.map_err(|error| Failure::new(error.to_string()))??;
    }
    Ok(())
}

async fn read(journal: Arc<Journal>, endpoint: Endpoint, keys: Vec<String>) -> Outcome {
    let mut conn = wait_for("a connection", OP_TIMEOUT, || NodeConn::open(&endpoint)).await?;
    let client = journal.next_client();
    for key in keys {
        let workload = Workload::from_key(&key);
        if let Some((workload, call)) = workload.and_then(|kind| Some((kind, kind.full_read()?))) {
            run_op(&journal, &mut conn, workload, client, &key, call).await?;
        }
    }
    Ok(())
}

async fn run_op(
    journal: &Journal,
    conn: &mut NodeConn,
    workload: Workload,
    client: u32,
    key: &str,
    call: Call,
) -> Outcome {
    let invoked = journal.now();
    let response = perform(conn, client, key, &call, OP_TIMEOUT).await;
    let times = (invoked, journal.now());
    let (outcome, _) = classify_response(journal, key, &call, response);
    let failed = match &outcome {
        Known::Ok(_) => None,
        Known::Failed(text) | Known::Unknown(text) => {
            Some(Failure::new(format!("{call:?} of {key} at n{}: {text}", conn.slot)))
        }
    };
    journal.record_op(workload, operation(client, conn.slot, key, call, times, outcome));
    failed.map_or(Ok(()), Err)
}

/// Waits until every node has a subscriber, then publishes to each channel through each node until
/// a message reaches all subscribers.
///
/// # Errors
/// When no message reaches all subscribers in time.
pub(super) async fn publish_all(
    journal: &Arc<Journal>,
    endpoints: &[Endpoint],
    pools: &[Arc<ClientPool>],
) -> Outcome {
    let channels: Vec<String> =
        pools.iter().flat_map(|pool| pool.keys().borrow().clone()).collect();
    let nodes: BTreeSet<u8> =
        endpoints.iter().filter_map(|endpoint| u8::try_from(endpoint.slot).ok()).collect();
    wait_for("a subscriber at every node", DELIVERY_TIMEOUT, || async {
        let lacks = |channel: &&String| journal.subscribed(channel) != nodes;
        let lacking = channels.iter().find(lacks);
        lacking.map_or(Ok(()), |channel| {
            let subscribed = journal.subscribed(channel);
            Err(Failure::new(format!("{channel}: {subscribed:?} of {nodes:?}")))
        })
    })
    .await?;
    let mut publishers = JoinSet::new();
    for endpoint in endpoints {
        publishers.spawn(publish(
            Arc::clone(journal),
            endpoint.clone(),
            channels.clone(),
            nodes.clone(),
        ));
    }
    join_all(publishers).await?;
    pools.iter().for_each(|pool| pool.close());
    wait_for("the end of all subscriptions", DELIVERY_TIMEOUT, || async {
        let left = channels.iter().find(|channel| !journal.subscribed(channel).is_empty());
        left.map_or(Ok(()), |channel| Err(Failure::new(format!("{channel} is listened to"))))
    })
    .await
}

async fn publish(
    journal: Arc<Journal>,
    endpoint: Endpoint,
    channels: Vec<String>,
    nodes: BTreeSet<u8>,
) -> Outcome {
    let mut conn = wait_for("a connection", OP_TIMEOUT, || NodeConn::open(&endpoint)).await?;
    let client = journal.next_client();
    for channel in &channels {
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        loop {
            let number = journal.values.fresh();
            let call = Call::Publish { number };
            run_op(&journal, &mut conn, Workload::PubSub, client, channel, call).await?;
            let result = wait_for("a last message", REPUBLISH_DELAY, || async {
                let receivers = journal.receivers(channel, client, number);
                let text =
                    format!("{channel} through n{}: heard at {receivers:?} only", endpoint.slot);
                if receivers.is_superset(&nodes) { Ok(()) } else { Err(Failure::new(text)) }
            })
            .await;
            match result {
                Ok(()) => break,
                Err(failure) if Instant::now() > deadline => return Err(failure),
                Err(_) => {}
            }
        }
    }
    Ok(())
}
