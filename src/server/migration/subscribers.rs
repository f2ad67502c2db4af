//! Opens connections to Redis that subscribe to the same channels as the cluster's subscribers.
//!
//! Socket.IO counts its servers by `PUBSUB NUMSUB`, and Colyseus finds its processes by
//! `PUBSUB CHANNELS`. These connections keep those replies right during a migration, and drop what
//! they receive. Invariant: the n-th connection subscribes to each channel with at least n
//! subscribers in the cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ordered::OrdSet;
use quorate_net::pubsub::Kind;
use tokio::time::{Instant, sleep};

use super::error::Error;
use super::link::{Link, Pipeline, RETRY_DELAY};
use super::shared::Shared;

/// Minimum interval between updates. Slow updates lengthen it, up to tenfold.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of subscribers mirrored per channel.
const LINKS_MAX: u64 = 256;

/// Keeps Redis' subscriber counts in sync with the cluster's.
pub(super) async fn mirror(shared: Arc<Shared>) -> ! {
    let mut links = Vec::new();
    loop {
        let start = Instant::now();
        if let Err(error) = update(&shared, &mut links).await {
            tracing::debug!(%error, "bridge: Redis does not count the cluster's subscribers");
            links.clear();
            sleep(RETRY_DELAY).await;
        }
        sleep(start.elapsed().saturating_mul(10).clamp(POLL_INTERVAL, POLL_INTERVAL * 10)).await;
    }
}

async fn update(shared: &Shared, links: &mut Vec<(Link, OrdSet<Bytes>)>) -> Result<(), Error> {
    let channels = shared.node.channels(Kind::Channel, None).await;
    let counts = shared.node.subscriber_counts(Kind::Channel, channels.clone()).await;
    let needed = counts.iter().copied().max().unwrap_or(0).min(LINKS_MAX);
    let needed = usize::try_from(needed).unwrap_or(0);
    links.truncate(needed);
    while links.len() < needed {
        links.push((shared.connect().await?, OrdSet::new()));
    }
    for (number, (link, subscribed)) in (1..).zip(links) {
        let wanted = channels.iter().zip(&counts).filter(|(_, count)| **count >= number);
        let wanted: OrdSet<_> = wanted.map(|(channel, _)| channel.clone()).collect();
        let mut pipeline = Pipeline::default();
        wanted.difference(subscribed).for_each(|channel| pipeline.push(&[b"SUBSCRIBE", channel]));
        subscribed
            .difference(&wanted)
            .for_each(|channel| pipeline.push(&[b"UNSUBSCRIBE", channel]));
        link.send(&pipeline).await?;
        link.discard()?;
        *subscribed = wanted;
        tokio::task::yield_now().await;
    }
    Ok(())
}
