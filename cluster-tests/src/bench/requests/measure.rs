//! Sends many requests, sequentially or concurrently, and records their latencies.
//!
//! An error or a wrong reply fails the whole measurement.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use quorate::node::Node;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::channel_name;
use super::over_pubsub::Requester;
use crate::harness::failure::{Failure, Outcome};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How requests are made.
#[derive(Clone, Debug)]
pub(super) enum RequestMethod {
    /// By `Node::request`.
    Native(Node),
    /// By subscribing, publishing and unsubscribing.
    PubSub(Arc<Requester>, Arc<AtomicU64>),
}

impl RequestMethod {
    async fn request(&self, channel: &str, payload: &[u8]) -> Outcome<Vec<u8>> {
        match self {
            Self::Native(node) => {
                let payload = payload.to_vec().into();
                let reply = node.request(channel.as_bytes(), payload, REQUEST_TIMEOUT).await;
                reply.map(|reply| reply.to_vec()).map_err(|error| Failure::new(error.to_string()))
            }
            Self::PubSub(requester, ids) => {
                let id = ids.fetch_add(1, Ordering::Relaxed);
                let result =
                    timeout(REQUEST_TIMEOUT, requester.request(id, channel.as_bytes(), payload))
                        .await;
                result.map_err(|_| Failure::new(format!("no reply within {REQUEST_TIMEOUT:?}")))?
            }
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) prefix: String,
    /// Whether each request goes to a channel of its own.
    pub(super) is_fresh: bool,
    pub(super) count: usize,
    pub(super) concurrency: usize,
    /// How many bytes each request has.
    pub(super) size: usize,
}

/// Runs `plan` and returns the latency of each request.
pub(super) async fn measure(method: &RequestMethod, plan: &Plan) -> Outcome<Vec<Duration>> {
    let next = Arc::new(AtomicUsize::new(0));
    let mut workers = JoinSet::new();
    for _ in 0..plan.concurrency {
        let (method, plan, next) = (method.clone(), plan.clone(), Arc::clone(&next));
        workers.spawn(async move { run_worker(&method, &plan, &next).await });
    }
    let mut times = Vec::new();
    while let Some(result) = workers.join_next().await {
        times.extend(result.map_err(|error| Failure::new(error.to_string()))??);
    }
    Ok(times)
}

async fn run_worker(
    method: &RequestMethod,
    plan: &Plan,
    next: &AtomicUsize,
) -> Outcome<Vec<Duration>> {
    let mut times = Vec::new();
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= plan.count {
            return Ok(times);
        }
        let channel = channel_name(&plan.prefix, if plan.is_fresh { number } else { 0 });
        let payload = format!("{number:0size$}", size = plan.size).into_bytes();
        let start = Instant::now();
        let reply =
            method.request(&channel, &payload).await.map_err(|failure| failure.during(&channel))?;
        times.push(start.elapsed());
        if reply != payload {
            return Err(Failure::new(format!("{channel}: another reply than what was asked")));
        }
    }
}
