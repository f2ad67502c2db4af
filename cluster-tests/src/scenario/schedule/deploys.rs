//! `scenario rolling --megabytes`: deploys and scales a fleet of containers with a large state.
//!
//! A container's folder goes with its process. Invariant: no write fails, and every key survives.

use std::time::Duration;

use tokio::time::Instant;

use super::{Round, SETTLE_TIMEOUT, Timing, run_round};
use crate::harness::client::Client;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures::{self, text};
use crate::harness::load::{Style, Writers};
use crate::harness::process::{Group, Plan, wait_for};
use crate::harness::rng::Rng;

/// How long a node may take to receive the state, when it starts or when others leave.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
const VALUE_BYTES: usize = 100_000;
const VOTERS: usize = 3;

/// Runs a rolling update, a blue/green deploy, and a scale-down to three nodes and back.
pub(super) async fn run(
    nodes: usize,
    megabytes: usize,
    writers: usize,
    rng: &mut Rng,
) -> Outcome<Round> {
    let config = "[node]\nhost = \"container-{slot}\"\n".to_owned();
    let mut group = Group::new(Plan { config, ..Plan::default() })?;
    group.set_patience(TRANSFER_TIMEOUT);
    let mut fleet = Fleet { next_slot: 1, keys: megabytes * 1_000_000 / VALUE_BYTES };
    let run = async {
        fleet.start(&mut group, nodes).await?;
        group.settle(VOTERS, SETTLE_TIMEOUT).await?;
        fleet.fill(&group).await?;
        let writers = Writers::moving(Style::Roaming, writers, &group.endpoints(), rng);
        let steps = async |group: &mut Group| {
            fleet.all_steps(group, nodes).await?;
            Ok(group.slots())
        };
        run_round(&mut group, writers, Timing::seconds(1.0, 1.0), steps).await
    };
    let outcome = run.await;
    group.with_logs(outcome)
}

struct Fleet {
    next_slot: usize,
    keys: usize,
}

impl Fleet {
    async fn all_steps(&mut self, group: &mut Group, nodes: usize) -> Outcome {
        let mut longest = Duration::ZERO;
        for slot in group.slots() {
            self.start(group, 1).await?;
            longest = longest.max(remove(group, &[slot]).await?);
        }
        self.check(group, "a rolling update", longest).await?;

        let blue = group.slots();
        self.start(group, nodes).await?;
        let longest = remove(group, &blue).await?;
        self.check(group, "blue/green", longest).await?;

        // The worst choice: the nodes that stay have no copy, as far as there are such nodes.
        let mut statuses = group.view().await.statuses;
        statuses.sort_by_key(|node| node.has_copy);
        let surplus: Vec<_> = statuses.iter().skip(VOTERS).map(|node| node.slot).collect();
        let longest = remove(group, &surplus).await?;
        self.check(group, "a scale-down to three", longest).await?;
        self.start(group, surplus.len()).await?;
        self.check(group, "the scale-up", Duration::ZERO).await
    }

    /// Starts `count` containers. Their URL names nodes that run, as a DNS name would.
    async fn start(&mut self, group: &mut Group, count: usize) -> Outcome {
        let slots = Vec::from_iter(self.next_slot..self.next_slot + count);
        self.next_slot += count;
        for slot in &slots {
            let folder = group.folder().join(format!("container-{slot}")).display().to_string();
            group.overrides_mut(*slot).environment.insert("QUORATE_RENDEZVOUS".into(), folder);
        }
        let known = if group.slots().is_empty() { slots.clone() } else { group.slots() };
        group.use_url(&Vec::from_iter(known.into_iter().rev().take(VOTERS)))?;
        group.start(&slots).await
    }

    async fn fill(&self, group: &Group) -> Outcome {
        let mut client = client(group).await?;
        for key in 0..self.keys {
            let reply =
                client.call(&[b"SET", format!("fill:{key}").as_bytes(), &value(key)]).await?;
            ensure(reply.error_text().is_none(), || reply.to_string())?;
        }
        Ok(())
    }

    /// Waits for three voters, and checks the end of each value.
    async fn check(&self, group: &mut Group, step: &str, longest_leave: Duration) -> Outcome {
        let started = Instant::now();
        group.settle(VOTERS, TRANSFER_TIMEOUT).await.map_err(|it| it.during(step))?;
        let settled = text(started.elapsed());
        let mut client = client(group).await?;
        for key in 0..self.keys {
            let reply = client.ask(&format!("GETRANGE fill:{key} {} -1", VALUE_BYTES - 20)).await?;
            let is_kept =
                reply.bytes().is_some_and(|it| it.len() == 20 && value(key).ends_with(it));
            ensure(is_kept, || format!("after {step}, fill:{key} ends in {reply}"))?;
        }
        let keys = self.keys;
        let leave = text(longest_leave);
        figures::figure(format!(
            "{step}: all {keys} keys kept; longest leave {leave}, then {settled} until three voted"
        ));
        Ok(())
    }
}

fn value(key: usize) -> Vec<u8> {
    format!("{key:010}").repeat(VALUE_BYTES / 10).into_bytes()
}

/// Connects to a replica.
async fn client(group: &Group) -> Outcome<Client> {
    wait_for("a leader", SETTLE_TIMEOUT, || async {
        let leader = group.view().await.leader().map(|leader| leader.slot);
        let endpoint = group.open().into_iter().find(|it| Some(it.slot) == leader);
        endpoint.ok_or_else(|| Failure::new("no node leads"))?.open().await
    })
    .await
}

/// Stops containers at once and deletes their folders. Returns how long the last one took.
async fn remove(group: &mut Group, slots: &[usize]) -> Outcome<Duration> {
    let times = group.leave(slots).await?;
    for slot in slots {
        std::fs::remove_dir_all(group.folder().join(format!("container-{slot}")))?;
    }
    Ok(times.into_iter().max().unwrap_or_default())
}
