//! Measures the traffic that a busy channel causes on nodes without a subscriber.
//!
//! The same load runs in one cluster before and after pruning. Idle traffic is the baseline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::harness::client::{Client, encode};
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures;
use crate::harness::metrics::Counters;
use crate::harness::network::{Cut, Network};
use crate::harness::pace::Pace;
use crate::harness::process::{Cluster, Settings};
use crate::harness::pushes::{self, PubSubEvent, next_event, subscribe};
use crate::harness::sequence::SequenceCheck;
use crate::jepsen::Plan;

const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before and between measurements.
const PHASE_GAP: Duration = Duration::from_secs(1);
/// Fraction of the flood traffic that may remain after pruning, above the idle baseline.
const RESIDUAL_MAX: f64 = 0.05;
/// Slots of the publisher, the first listener and the late listener.
const SLOTS: (usize, usize, usize) = (1, 2, 5);

/// Command-line arguments.
#[derive(Debug, Clone, clap::Args)]
pub struct TrafficArgs {
    /// How many nodes
    #[arg(long, default_value_t = 8)]
    nodes: usize,
    /// Messages per second
    #[arg(long, default_value_t = 2_000)]
    rate: usize,
    /// Message size in bytes
    #[arg(long, default_value_t = 128)]
    size: usize,
    /// How long each phase is measured
    #[arg(long, default_value_t = 5.0, value_name = "SECONDS")]
    time: f64,
}

/// Runs all phases and prints their results.
///
/// # Errors
/// Fails if nodes without a listener keep receiving messages, or a listener misses one.
pub async fn run(args: &TrafficArgs, network: Option<Network>) -> Outcome {
    if args.nodes < SLOTS.2 + 1 {
        return Err(Failure::new(format!("at least {} nodes are needed", SLOTS.2 + 1)));
    }
    let plan = Plan::new("traffic", args.nodes, Settings { network, ..Settings::default() })?;
    plan.play(async |run| run_phases(args, run.cluster()).await).await
}

async fn run_phases(args: &TrafficArgs, cluster: &Cluster) -> Outcome {
    if let Some(network) = cluster.network() {
        network.count_traffic()?;
    }
    let endpoint = |slot| cluster.endpoint(slot);
    let (publisher, first, late) = (endpoint(SLOTS.0)?, endpoint(SLOTS.1)?, endpoint(SLOTS.2)?);
    let meter = Meter { cluster, args };
    sleep(PHASE_GAP).await;
    let idle = meter.measure().await?;

    let flood = Publisher::start(&publisher, args, Channels::PerMessage).await?;
    sleep(PHASE_GAP).await;
    let before = meter.measure().await?;
    flood.stop().await?;
    sleep(PHASE_GAP).await;

    let listener = Listener::start(&first, &Arc::default()).await?;
    let since = meter.read().await?;
    let busy = Publisher::start(&publisher, args, Channels::Shared).await?;
    sleep(PHASE_GAP).await;
    let settling = Rates::between(&since, &meter.read().await?);
    let after = meter.measure().await?;

    let late = Listener::start(&late, &busy.sent).await?;
    sleep(PHASE_GAP).await;
    let grafted = meter.measure().await?;
    let published = busy.stop().await?;
    let checks =
        [(SLOTS.1, listener.finish(published).await?), (SLOTS.2, late.finish(published).await?)];
    sleep(PHASE_GAP).await;

    let local = Listener::start(&publisher, &Arc::default()).await?;
    let busy = Publisher::start(&publisher, args, Channels::Shared).await?;
    sleep(PHASE_GAP).await;
    let alone = meter.measure().await?;
    let local_check = local.finish(busy.stop().await?).await?;

    let silent = |except: &[usize]| -> Vec<usize> {
        (1..=args.nodes).filter(|slot| *slot != SLOTS.0 && !except.contains(slot)).collect()
    };
    let others = silent(&[SLOTS.1]);
    idle.print("nobody publishes", &silent(&[]));
    before.print("every message on a new channel, so none is pruned", &silent(&[]));
    settling.print("the first second of one channel with a listener on n2", &others);
    after.print("one channel with a listener on n2, from then on", &others);
    after.print("the same, to the node with the listener", &[SLOTS.1]);
    grafted.print("the same after somebody subscribed on n5 too, to n5", &[SLOTS.2]);
    alone.print("one channel with a listener on the publisher's own node only", &silent(&[]));
    let mut broken = 0;
    for (slot, check) in checks.iter().chain(&[(SLOTS.0, local_check)]) {
        let SequenceCheck { received, violations: faults, .. } = check;
        figures::figure(format!(
            "traffic: the listener on n{slot} heard {received} messages, from its confirmation on {} faults",
            faults.len()
        ));
        faults.iter().take(5).for_each(|text| figures::note(format!("broken: {text}")));
        broken += faults.len();
    }
    if broken > 0 {
        return Err(Failure::new(format!("{broken} messages did not come as they should")));
    }
    let mut errors = check_pruning("with a listener on n2", &others, &idle, &before, &after);
    errors.extend(check_pruning("with a listener on n1", &silent(&[]), &idle, &before, &alone));
    errors.first().map_or(Ok(()), |text| Err(Failure::new(text)))
}

/// Compares the traffic after pruning with the flood, and returns an error for each excess.
fn check_pruning(
    label: &str,
    slots: &[usize],
    idle: &Rates,
    before: &Rates,
    after: &Rates,
) -> Vec<String> {
    let mut errors = Vec::new();
    for (name, rate) in
        [("on the wire", Rates::wire as RateGetter), ("on the peer stream", Rates::stream)]
    {
        let shares: Vec<(usize, f64)> = slots
            .iter()
            .filter_map(|slot| {
                let (idle, before, after) =
                    (rate(idle, *slot)?, rate(before, *slot)?, rate(after, *slot)?);
                Some((*slot, (after - idle).max(0.0) / (before - idle).max(1.0)))
            })
            .collect();
        let Some((slot, max)) = shares.iter().max_by(|a, b| a.1.total_cmp(&b.1)) else {
            figures::skipped(format!(
                "the share of the flood that is still sent {name}, because nobody counts it"
            ));
            continue;
        };
        figures::figure(format!(
            "traffic: share of the flood that is still sent {name} {label}, beside what flows when nobody publishes: at most \
             {:.2} % (to n{slot}), of {} nodes without a listener",
            max * 100.0,
            shares.len()
        ));
        if *max > RESIDUAL_MAX {
            errors.push(format!(
                "{:.1} % of the flood are still sent {name} to n{slot} {label}",
                max * 100.0
            ));
        }
    }
    errors
}

type RateGetter = fn(&Rates, usize) -> Option<f64>;

/// Traffic in bytes per second.
#[derive(Debug, Default)]
struct Rates {
    /// Network traffic from the publisher's node, by destination slot.
    wire: BTreeMap<usize, f64>,
    /// Peer stream traffic from the publisher's node, according to its metrics.
    streams: BTreeMap<usize, f64>,
    /// Network traffic between all nodes.
    total: Option<f64>,
}

struct ByteCounts {
    at: Instant,
    wire: Option<BTreeMap<Cut, u64>>,
    streams: BTreeMap<usize, u64>,
}

impl Rates {
    fn between(start: &ByteCounts, end: &ByteCounts) -> Self {
        let seconds = (end.at - start.at).as_secs_f64();
        #[expect(clippy::cast_precision_loss, reason = "some megabytes")]
        let rate = |from: u64, to: u64| to.saturating_sub(from) as f64 / seconds;
        let mut reading = Self::default();
        if let (Some(before), Some(after)) = (&start.wire, &end.wire) {
            for (pair, bytes) in after {
                let rate = rate(before.get(pair).copied().unwrap_or_default(), *bytes);
                *reading.total.get_or_insert(0.0) += rate;
                if pair.0 == SLOTS.0 {
                    reading.wire.insert(pair.1, rate);
                }
            }
        }
        for (slot, bytes) in &end.streams {
            let before = start.streams.get(slot).copied().unwrap_or_default();
            reading.streams.insert(*slot, rate(before, *bytes));
        }
        reading
    }

    fn wire(&self, slot: usize) -> Option<f64> {
        self.wire.get(&slot).copied()
    }

    fn stream(&self, slot: usize) -> Option<f64> {
        self.streams.get(&slot).copied()
    }

    /// Prints the rates towards `slots`.
    fn print(&self, label: &str, slots: &[usize]) {
        let list = |rate: RateGetter| {
            let mut rates: Vec<f64> = slots.iter().filter_map(|slot| rate(self, *slot)).collect();
            rates.sort_by(f64::total_cmp);
            let (min, max) = (rates.first()?, rates.last()?);
            let median = rates.get(rates.len() / 2)?;
            Some(match rates.len() {
                1 => format!("{:.1} kB/s", max / 1e3),
                count => format!(
                    "{:.1} to {:.1} kB/s, median {:.1}, to each of {count}",
                    min / 1e3,
                    max / 1e3,
                    median / 1e3
                ),
            })
        };
        let wire = list(Self::wire).unwrap_or_else(|| "not measured".into());
        let stream = list(Self::stream).unwrap_or_else(|| "not counted".into());
        let total = self.total.map_or_else(String::new, |total| {
            format!("; between all nodes {:.1} kB/s on the wire", total / 1e3)
        });
        figures::figure(format!(
            "traffic: {label}: {wire} on the wire from n1, {stream} on its peer streams{total}"
        ));
    }
}

/// Reads all counters.
struct Meter<'a> {
    cluster: &'a Cluster,
    args: &'a TrafficArgs,
}

impl Meter<'_> {
    async fn read(&self) -> Outcome<ByteCounts> {
        let wire = self.cluster.network().map(Network::traffic).transpose()?;
        let endpoints = self.cluster.open();
        let publisher: Vec<Endpoint> =
            endpoints.iter().filter(|endpoint| endpoint.slot == SLOTS.0).cloned().collect();
        let counters = Counters::read(&publisher).await?;
        let slot = |id: &str| {
            endpoints.iter().find(|endpoint| endpoint.id == id).map(|endpoint| endpoint.slot)
        };
        let streams = counters.by_label("quorate_lane_sent_bytes_total", "peer");
        let streams =
            streams.into_iter().filter_map(|(id, bytes)| Some((slot(&id)?, bytes))).collect();
        Ok(ByteCounts { at: Instant::now(), wire, streams })
    }

    async fn measure(&self) -> Outcome<Rates> {
        let before = self.read().await?;
        sleep(Duration::from_secs_f64(self.args.time)).await;
        Ok(Rates::between(&before, &self.read().await?))
    }
}

/// Whether all messages share one channel or each uses a new one.
#[derive(Debug, Clone, Copy)]
enum Channels {
    Shared,
    PerMessage,
}

impl Channels {
    /// Returns the channel for message `number`. All names have equal length, so rates compare.
    fn name(self, number: u64) -> String {
        match self {
            Self::Shared => "busy:0000000000".into(),
            Self::PerMessage => format!("each:{number:010}"),
        }
    }
}

/// Publishes at a steady pace until it is stopped.
struct Publisher {
    sent: Arc<AtomicU64>,
    stop: watch::Sender<bool>,
    task: JoinHandle<Outcome>,
}

impl Publisher {
    async fn start(endpoint: &Endpoint, args: &TrafficArgs, channels: Channels) -> Outcome<Self> {
        let client = pushes::open(endpoint).await?;
        let (stop, stopped) = watch::channel(false);
        let sent = Arc::new(AtomicU64::new(0));
        let (size, counted) = (args.size, Arc::clone(&sent));
        #[expect(clippy::cast_precision_loss, reason = "some thousands")]
        let pace = Pace::new(args.rate as f64);
        let task = tokio::spawn(publish(client, channels, size, pace, counted, stopped));
        Ok(Self { sent, stop, task })
    }

    /// Stops the publisher and returns the number of messages published.
    async fn stop(self) -> Outcome<u64> {
        self.stop.send_replace(true);
        self.task
            .await
            .map_err(|error| Failure::new(format!("the publisher broke: {error}")))??;
        Ok(self.sent.load(Ordering::Acquire))
    }
}

async fn publish(
    mut client: Client,
    channels: Channels,
    size: usize,
    mut pace: Pace,
    sent: Arc<AtomicU64>,
    mut stopped: watch::Receiver<bool>,
) -> Outcome {
    let mut in_flight = 0;
    loop {
        tokio::select! {
            due = pace.due(), if !*stopped.borrow() => {
                let due = due as u64;
                let first = sent.fetch_add(due, Ordering::AcqRel) + 1;
                let mut batch = Vec::new();
                for number in first..first + due {
                    let payload = format!("{number:0size$}");
                    let name = channels.name(number);
                    batch.extend(encode(&[b"PUBLISH", name.as_bytes(), payload.as_bytes()]));
                }
                in_flight += due;
                client.send(&batch).await?;
            }
            event = next_event(&mut client, MESSAGE_TIMEOUT) => match event? {
                PubSubEvent::Reply(reply) if reply.integer().is_some() => in_flight -= 1,
                other @ (PubSubEvent::Reply(_) | PubSubEvent::Message { .. } | PubSubEvent::Confirmed { .. } | PubSubEvent::Lost(_)
                | PubSubEvent::Closed | PubSubEvent::Nothing) => {
                    return Err(Failure::new(format!("PUBLISH gave {other:?}")));
                }
            },
            _ = stopped.changed() => {}
        }
        if *stopped.borrow() && in_flight == 0 {
            return Ok(());
        }
    }
}

/// Subscribes to the busy channel and checks the sequence of messages.
struct Listener {
    /// The last number that was published, once it is known.
    end: watch::Sender<Option<u64>>,
    task: JoinHandle<Outcome<SequenceCheck>>,
}

impl Listener {
    /// Subscribes, and returns when that is confirmed.
    async fn start(endpoint: &Endpoint, sent: &Arc<AtomicU64>) -> Outcome<Self> {
        let mut client = pushes::open(endpoint).await?;
        let mut early = Vec::new();
        let name = Channels::Shared.name(0);
        subscribe(&mut client, name.as_bytes(), |event| early.push(event)).await?;
        let check = SequenceCheck::new(sent.load(Ordering::Acquire));
        let (end, end_rx) = watch::channel(None);
        Ok(Self { end, task: tokio::spawn(listen(client, check, early, end_rx)) })
    }

    /// Waits for the last published message and returns the result of the sequence check.
    async fn finish(self, published: u64) -> Outcome<SequenceCheck> {
        self.end.send_replace(Some(published));
        self.task.await.map_err(|error| Failure::new(format!("a listener broke: {error}")))?
    }
}

async fn listen(
    mut client: Client,
    mut check: SequenceCheck,
    early: Vec<PubSubEvent>,
    mut end_rx: watch::Receiver<Option<u64>>,
) -> Outcome<SequenceCheck> {
    for event in early {
        record_event(&mut check, event)?;
    }
    let mut deadline = None;
    loop {
        if let Some(published) = *end_rx.borrow_and_update() {
            let until: Instant = *deadline.get_or_insert_with(|| Instant::now() + MESSAGE_TIMEOUT);
            if check.last() >= Some(published) || Instant::now() > until {
                check.end(published);
                return Ok(check);
            }
        }
        tokio::select! {
            event = next_event(&mut client, MESSAGE_TIMEOUT) => record_event(&mut check, event?)?,
            _ = end_rx.changed() => {}
        }
    }
}

fn record_event(check: &mut SequenceCheck, event: PubSubEvent) -> Outcome {
    match event {
        PubSubEvent::Message { payload, .. } => {
            let number = String::from_utf8_lossy(&payload).parse();
            check.received(number.map_err(|_| Failure::new("a message that is no number"))?);
            Ok(())
        }
        // No loss is allowed here, so even a reported one is a violation.
        PubSubEvent::Lost(loss) => {
            check.violations.push(loss.to_string());
            Ok(())
        }
        PubSubEvent::Closed => Err(Failure::new("a listener was cut off")),
        PubSubEvent::Confirmed { .. } | PubSubEvent::Reply(_) | PubSubEvent::Nothing => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(rates: &[(usize, f64)]) -> Rates {
        Rates { wire: rates.iter().copied().collect(), ..Rates::default() }
    }

    #[test]
    fn residual_traffic_is_compared_with_the_flood() {
        let (idle, before) =
            (reading(&[(3, 10.0), (4, 10.0)]), reading(&[(3, 1010.0), (4, 1010.0)]));
        let quiet = reading(&[(3, 12.0), (4, 59.0)]);
        assert!(check_pruning("", &[3, 4], &idle, &before, &quiet).is_empty());
        let loud = reading(&[(3, 12.0), (4, 61.0)]);
        let errors = check_pruning("", &[3, 4], &idle, &before, &loud);
        assert!(
            errors.len() == 1
                && errors[0].starts_with("5.1 % of the flood are still sent on the wire to n4"),
            "{errors:?}"
        );
        assert!(
            check_pruning("", &[3, 4], &idle, &before, &before).len() == 1,
            "nothing was pruned"
        );
    }

    #[test]
    fn both_kinds_of_channels_have_names_of_one_length() {
        assert_eq!(Channels::Shared.name(7).len(), Channels::PerMessage.name(7).len());
    }
}
