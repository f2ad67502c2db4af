//! Client tasks that use a simulated process's node as a game server would.
//!
//! A client has one operation in flight, and takes a new number after an unknown outcome.

pub mod claims;
pub mod context;
pub mod follow;
pub mod jobs;
pub(super) mod level3;
mod listen;
pub mod perform;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::Node;
use quorate::node::Consistency;
use quorate_data::command::{Operation, Request};

use self::context::ClientCtx;
use super::host::Host;
use super::setup::{Setup, Workload, odds};
use crate::check::history::{Answer, Call, Outcome};
use crate::harness::rng::Rng;

/// Number of fields per hash.
const FIELDS: usize = 5;
/// Period and length of the bursts of register operations.
const BURST_PERIOD_MS: u64 = 2_000;
const BURST_MS: u64 = 100;

/// Starts the clients of a process that has just been started. They read locally from `local_from`.
pub fn start(host: &Host, setup: &Setup, ctx: &ClientCtx, local_from: Duration, rng: &mut Rng) {
    let machine = u8::try_from(host.number).unwrap_or(u8::MAX);
    let new_client = |rng: &mut Rng| Client {
        ctx: ctx.clone(),
        setup: setup.clone(),
        rng: rng.fork(),
        machine,
        number: ctx.next_client(),
        published: 0,
        // Each client binds a unique field.
        field: u32::try_from(ctx.next_value()).unwrap_or(u32::MAX),
        last_read: BTreeMap::new(),
        last_counts: BTreeMap::new(),
        leaving: host.leaving_flag(),
        has_library: false,
        local_from,
    };
    for _ in 0..setup.clients {
        let client = new_client(rng);
        host.spawn(|node| client.run(node));
    }
    if setup.workloads.contains(&Workload::PubSub) {
        let (ctx, leaving, rng) = (ctx.clone(), host.leaving_flag(), rng.fork());
        host.spawn(move |node| listen::run(node, ctx, machine, leaving, rng));
    }
    if setup.has_jobs {
        let (ctx, leaving, rng) = (ctx.clone(), host.leaving_flag(), rng.fork());
        let max_wait = Duration::from_millis(setup.patience);
        host.spawn(move |node| jobs::run(node, ctx, leaving, max_wait, rng));
    }
    if setup.has_jobs {
        let (ctx, leaving, rng) = (ctx.clone(), host.leaving_flag(), rng.fork());
        let max_wait = Duration::from_millis(setup.patience);
        host.spawn(move |node| claims::run(node, ctx, leaving, max_wait, rng));
    }
    if setup.has_newer_commands {
        let (ctx, leaving, rng) = (ctx.clone(), host.leaving_flag(), rng.fork());
        let setup = setup.clone();
        host.spawn(move |node| Box::pin(level3::run(node, ctx, leaving, setup, rng)));
    }
    if setup.has_followers {
        host.spawn(|node| follow::follow(node, ctx.clone(), setup.fleet.is_some()));
        let leaving = host.leaving_flag();
        host.spawn(|node| follow::write(node, ctx.clone(), leaving, setup.clone(), rng.fork()));
    }
    if setup.has_rushes && setup.workloads.contains(&Workload::Register) {
        let client = new_client(rng);
        host.spawn(|node| client.run_bursts(node));
    }
    let ctx = ctx.clone();
    host.spawn(move |node| listen::record_events(node, ctx, machine));
}

struct Client {
    ctx: ClientCtx,
    setup: Setup,
    rng: Rng,
    machine: u8,
    number: u32,
    published: u64,
    field: u32,
    /// The last value read from each key, for compare-and-set.
    last_read: BTreeMap<String, Option<u64>>,
    /// The last locally read value of each counter.
    last_counts: BTreeMap<String, i64>,
    /// Set when the node starts to leave.
    leaving: Arc<AtomicBool>,
    /// Whether this client has loaded the Lua function library.
    has_library: bool,
    local_from: Duration,
}

impl Client {
    async fn run(mut self, node: Node) {
        node.ready().await;
        let client_count = self.setup.nodes * self.setup.clients;
        let pause = u64::try_from(client_count).unwrap_or(1) * 2_000 / self.setup.rate.max(1);
        loop {
            // Sometimes skip the pause so that operations overlap.
            if !odds(&mut self.rng, 25) {
                let pause = Duration::from_millis(pause * 4 / 3);
                tokio::time::sleep(self.rng.between(Duration::ZERO, pause)).await;
            }
            if self.is_over() {
                return;
            }
            let Some(workload) = self.rng.pick(&self.setup.workloads) else { return };
            self.random_operation(&node, workload).await;
        }
    }

    /// Sends bursts of register operations, in step across processes, so that the leader batches.
    async fn run_bursts(mut self, node: Node) {
        node.ready().await;
        while !self.is_over() {
            let now = self.ctx.stamp() / 1_000_000;
            let (round, since) = (now / BURST_PERIOD_MS, now % BURST_PERIOD_MS);
            if since >= BURST_MS {
                // Sleep only half the remaining time, since this process's clock may be slow.
                tokio::time::sleep(Duration::from_millis((BURST_PERIOD_MS - since).div_ceil(2)))
                    .await;
                continue;
            }
            let key = self.ctx.pick_key(Workload::Register, &mut self.rng);
            let is_write = odds(&mut self.rng, if round % 4 == 3 { 60 } else { 6 });
            let call = if is_write { Call::Write(self.ctx.next_value()) } else { Call::Read };
            self.execute(&node, Workload::Register, key, call).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    fn is_over(&self) -> bool {
        self.ctx.is_stopping() || self.leaving.load(Ordering::Relaxed)
    }

    async fn random_operation(&mut self, node: &Node, workload: Workload) {
        let key = self.ctx.pick_key(workload, &mut self.rng);
        if workload == Workload::Counter
            && odds(&mut self.rng, 15)
            && self.ctx.now() >= self.local_from
        {
            return self.read_local(node, key).await;
        }
        let call = self.random_call(workload, &key);
        self.execute(node, workload, key, call).await;
    }

    /// Performs a call and records its outcome.
    async fn execute(&mut self, node: &Node, workload: Workload, key: String, call: Call) {
        let (ctx, max_wait) = (self.ctx.clone(), Duration::from_millis(self.setup.patience));
        let _in_flight = ctx.begin();
        let level3 = level3::Level3Client { node, ctx: &ctx, max_wait };
        let use_level3 = self.setup.has_newer_commands && odds(&mut self.rng, 30);
        if use_level3 && !self.has_library {
            self.has_library = Box::pin(level3.load()).await;
        }
        let number = self.number;
        let pending = ctx.recorder().invoke(number, self.machine, &*key, call.clone(), ctx.stamp());
        let mut outcome = None;
        if use_level3 && self.has_library {
            outcome = Box::pin(level3.perform(&key, &call)).await;
        }
        let outcome = match outcome {
            Some(outcome) => outcome,
            None => perform::perform(node, number, &key, &call, max_wait).await,
        };
        if let Outcome::Ok(Answer::Value(value)) = &outcome {
            self.last_read.insert(key.clone(), *value);
        }
        if matches!(outcome, Outcome::Unknown(_)) {
            self.number = ctx.next_client();
            self.published = 0;
            if !call.is_read() {
                ctx.count_unknown(workload, &key);
            }
        }
        pending.complete(outcome, None, ctx.stamp());
    }

    /// Checks that local reads of a counter, although possibly stale, never go backwards.
    async fn read_local(&mut self, node: &Node, key: String) {
        let Some(command) = perform::command(&key, &Call::Count) else { return };
        let request = Request::One(Operation::new(0, command));
        let Ok(replies) = node.read(&[request], Consistency::Local).await else { return };
        let answer = replies.first().and_then(|reply| perform::answer(&Call::Count, reply));
        let Some(Answer::Number(number)) = answer else { return };
        let before = self.last_counts.insert(key.clone(), number).unwrap_or(i64::MIN);
        if number < before {
            let at = self.machine;
            self.ctx.report(format!("local reads at n{at}: {key} was {before}, then {number}"));
        }
    }

    fn random_call(&mut self, workload: Workload, key: &str) -> Call {
        let dice = self.rng.below(100);
        let known = self.ctx.recent_value(workload, key, &mut self.rng);
        let field = u32::try_from(self.rng.below(FIELDS)).unwrap_or(0);
        let fresh = || {
            let value = self.ctx.next_value();
            self.ctx.remember(workload, key, value);
            value
        };
        match workload {
            Workload::Register => match dice {
                0..40 => Call::Read,
                40..65 => Call::Write(fresh()),
                65..95 => {
                    Call::Cas { from: self.last_read.get(key).copied().flatten(), to: fresh() }
                }
                _ => Call::Delete,
            },
            Workload::Set => match (dice, known) {
                (0..40, _) | (_, None) => Call::Add(fresh()),
                (40..60, Some(known)) => Call::Remove(known),
                (60..80, Some(known)) => Call::Contains(known),
                _ => Call::Members,
            },
            Workload::Hash => match dice {
                0..40 => Call::FieldSet { field, value: fresh() },
                40..60 => Call::FieldGet(field),
                60..75 => Call::FieldDelete(field),
                _ => Call::Fields,
            },
            Workload::Counter => match dice {
                0..60 => Call::Increment(i64::from(field) + 1),
                _ => Call::Count,
            },
            Workload::List => match dice {
                0..65 => Call::Append(fresh()),
                _ => Call::Range,
            },
            Workload::Expiry => match dice {
                0..35 => Call::WriteFor { value: fresh(), ttl_ms: 50 + 40 * (dice as u64) },
                35..80 => Call::Read,
                80..88 => Call::Write(fresh()),
                88..95 => Call::Persist,
                _ => Call::Delete,
            },
            Workload::Bound => match dice {
                0..45 => Call::Bind { field: self.field, value: fresh() },
                45..50 => Call::FieldDelete(self.field),
                _ => Call::BoundFields,
            },
            Workload::PubSub => {
                self.published += 1;
                Call::Publish { number: self.published }
            }
        }
    }
}
