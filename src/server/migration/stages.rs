//! The stages of a migration, and the transitions between them.
//!
//! The steps of a switchover are: catch up, pause the clients, catch up again, log the new primary
//! in the bridge's replicated state (the *mark*), resume the clients. Invariant: a side takes
//! writes only when it has everything that the other has acknowledged, unless the operator forces
//! it.
//!
//! ```text
//!            promote              write back
//!  Follow ──────────► Promoted ◄──────────────► WriteBack
//!    ▲ │                           promote        ▲ │
//!    │ └────────── promote and write back ────────┘ │
//!    └─────────────────── demote ───────────────────┘
//! ```

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_cluster::CopyGuard;
use quorate_data::command::bridge::{BridgeMark, Primary, StreamPlace};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::error::Error;
use super::link::{CLIENT_NAME, Link, field};
use super::message_relay::MessageRelay;
use super::replica;
use super::shared::{Activity, Shared};
use super::steps::StepWriter;
use super::switch::PauseGuard;
use super::write_back::WriteBack;

/// Time limit for the copy to catch up before a switchover, while clients keep running.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// Time limit for each step of a switchover while clients are paused.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum delay between write-back rounds.
const ROUND_DELAY_MIN: Duration = Duration::from_millis(50);
/// Maximum delay between write-back rounds, also used after a failure.
const ROUND_DELAY_MAX: Duration = Duration::from_secs(2);

/// An operator's command to a bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Makes the cluster accept writes.
    Promote {
        /// Whether to promote even if data is missing or Redis is unreachable.
        force: bool,
        /// Whether to replicate the cluster's changes to Redis afterwards.
        write_back: bool,
    },
    /// Copies the promoted cluster to Redis, which must be empty, and keeps it up to date.
    WriteBack,
    /// Makes Redis accept writes again, with the cluster as its replica.
    Demote,
}

/// The channel for the outcome of an order, with an optional warning.
pub(super) type ReplySender = oneshot::Sender<Result<Option<String>, Error>>;
type Orders = mpsc::Receiver<(Order, ReplySender)>;

enum Stage {
    Follow(MessageRelay),
    WriteBack(MessageRelay, Box<WriteBack>),
    Promoted,
}

/// Runs the bridge until a fatal error. Clients stay paused until the active side is known.
pub(super) async fn run(
    shared: Arc<Shared>,
    paused: PauseGuard,
    mut orders: Orders,
) -> Result<!, Error> {
    let Some(_copy) = take_copy(&shared).await else {
        paused.open_to_redis();
        return Err(Error::NoCopy);
    };
    let last = last_mark(&shared).await;
    let primary = last.as_ref().map(|mark| mark.primary);
    let stages = Stages { steps: Mutex::new(StepWriter::new(shared.node.clone(), last)), shared };
    let mut stage = match stages.initial_stage(primary).await {
        Ok(stage) => stage,
        Err(error) => {
            // Route clients to Redis, so that no write lands in a cluster meant to be a replica.
            paused.open_to_redis();
            return Err(error);
        }
    };
    if matches!(stage, Stage::Follow(_)) {
        paused.open_to_redis()
    } else {
        paused.open_to_cluster()
    }
    loop {
        stage = match stage {
            Stage::Follow(messages) => tokio::select! {
                error = replica::follow(&stages.shared, &stages.steps).boxed() => return Err(error),
                stage = stages.follow(messages, &mut orders).boxed() => stage,
            },
            Stage::WriteBack(messages, redis) => {
                stages.write_back(messages, redis, &mut orders).boxed().await?
            }
            Stage::Promoted => stages.run_promoted(&mut orders).boxed().await,
        };
    }
}

/// Waits until the node is ready and has a copy of the state. Returns `None` if it cannot have one.
async fn take_copy(shared: &Shared) -> Option<CopyGuard> {
    shared.node.ready().await;
    while shared.node.consensus().keep_copy() {
        match shared.node.consensus().require_copy().await {
            Ok(copy) => return Some(copy),
            Err(reason) => tracing::warn!("bridge: waiting for a copy of the state: {reason}"),
        }
        sleep(ROUND_DELAY_MAX).await;
    }
    None
}

/// Returns an error if another live node is the bridge and the cluster is not the primary.
fn other_bridge(shared: &Shared) -> Option<Error> {
    let node = shared.mark().filter(|mark| mark.primary != Primary::Cluster)?.node;
    let is_alive =
        shared.node.consensus().sessions().borrow().values().any(|peer| peer.node == node);
    (is_alive && node != shared.node.id()).then_some(Error::OtherBridge { node })
}

/// Returns the mark to resume from, after giving a crashed bridge's session time to expire.
async fn last_mark(shared: &Shared) -> Option<BridgeMark> {
    let mut sessions = shared.node.consensus().sessions();
    let alone =
        async { while other_bridge(shared).is_some() && sessions.changed().await.is_ok() {} };
    let _is_alone = timeout(shared.node.config().cluster.session_timeout * 2, alone).await;
    shared.mark()
}

/// Returns the next order whose sender is still waiting for the outcome.
async fn next_order(orders: &mut Orders) -> (Order, ReplySender) {
    loop {
        match orders.recv().await {
            Some((_, reply_tx)) if reply_tx.is_closed() => {}
            Some(order) => return order,
            None => std::future::pending().await,
        }
    }
}

fn respond(reply_tx: ReplySender, outcome: Result<Option<String>, Error>) {
    // An operator who has stopped waiting finds the outcome in the status.
    let _sent = reply_tx.send(outcome);
}

async fn time_limited<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T, Error> {
    timeout(limit, work).await.map_err(|_| Error::Late(limit))
}

struct Stages {
    shared: Arc<Shared>,
    steps: Mutex<StepWriter>,
}

impl Stages {
    /// Determines the initial stage. The replicated mark takes precedence over the configuration.
    async fn initial_stage(&self, primary: Option<Primary>) -> Result<Stage, Error> {
        let shared = &self.shared;
        if let Some(error) = other_bridge(shared) {
            return Err(error);
        }
        let write_back = shared.node.config().bridge.write_back;
        match primary {
            None if write_back => return self.begin_write_back().await,
            None => {
                self.check_redis().await?;
                if let keys @ 1.. = shared.key_count() {
                    return Err(Error::ClusterNotEmpty { keys });
                }
            }
            Some(Primary::Redis) => {}
            Some(primary @ (Primary::Cluster | Primary::Neither)) => {
                // Roll back an interrupted demotion.
                if primary == Primary::Neither {
                    self.steps.lock().await.set_primary(Primary::Cluster).await?;
                }
                let stage =
                    if write_back { self.begin_write_back().await } else { Ok(Stage::Promoted) };
                // A restarted node must serve clients even if Redis is unavailable.
                let stage =
                    stage.inspect_err(|error| tracing::error!(%error, "bridge: not writing back"));
                return Ok(stage.unwrap_or(Stage::Promoted));
            }
        }
        self.steps.lock().await.set_primary(Primary::Redis).await?;
        let messages = MessageRelay::start(shared);
        // Bound the wait: if Redis is down, clients should get errors rather than stay paused.
        let _is_connected = timeout(PAUSE_TIMEOUT, messages.flush()).await;
        Ok(Stage::Follow(messages))
    }

    async fn check_redis(&self) -> Result<(), Error> {
        let info = self.shared.connect().await?.text(&[b"INFO"]).await?;
        if field(&info, "role") != Some("master") || field(&info, "cluster_enabled") == Some("1") {
            return Err(Error::Unfit(
                "bridge.url must name a master that is not part of a Redis Cluster",
            ));
        }
        if info.lines().any(|line| line.starts_with("quorate_")) {
            return Err(Error::Unfit(
                "bridge.url names a quorate node; join its cluster with --seed",
            ));
        }
        Ok(())
    }

    async fn begin_write_back(&self) -> Result<Stage, Error> {
        self.check_redis().await?;
        let redis = WriteBack::to_empty(&self.shared).await?;
        let mut steps = self.steps.lock().await;
        // Another node may have been the bridge since this one started.
        *steps = StepWriter::new(self.shared.node.clone(), self.shared.mark());
        if steps.mark.primary != Primary::Cluster {
            return Err(Error::Unfit("the cluster follows a Redis"));
        }
        steps.set_primary(Primary::Cluster).await?;
        self.shared.set_activity(&Activity::Copying);
        Ok(Stage::WriteBack(MessageRelay::start(&self.shared), Box::new(redis)))
    }

    async fn follow(&self, messages: MessageRelay, orders: &mut Orders) -> Stage {
        loop {
            let (order, reply_tx) = next_order(orders).await;
            let outcome = match order {
                Order::Promote { force, write_back } => {
                    let warning = self.clients_warning().await;
                    match self.promote(&messages, force, write_back).await {
                        Ok(redis) => {
                            respond(reply_tx, Ok(warning));
                            return redis
                                .map_or(Stage::Promoted, |it| Stage::WriteBack(messages, it));
                        }
                        Err(error) => Err(error),
                    }
                }
                Order::WriteBack => Err(Error::Unfit("Redis takes the writes; add --promote")),
                Order::Demote => Ok(None),
            };
            respond(reply_tx, outcome);
        }
    }

    /// Returns a warning if clients are still connected directly to Redis.
    async fn clients_warning(&self) -> Option<String> {
        let request = async {
            self.shared.connect().await?.text(&[b"CLIENT", b"LIST", b"TYPE", b"normal"]).await
        };
        let clients = timeout(PAUSE_TIMEOUT, request).await.ok()?.ok()?;
        let count = clients.lines().filter(|line| !line.contains(CLIENT_NAME)).count();
        (count > 0).then(|| {
            format!("Redis still has {count} clients; their writes do not reach the cluster")
        })
    }

    async fn promote(
        &self,
        messages: &MessageRelay,
        force: bool,
        write_back: bool,
    ) -> Result<Option<Box<WriteBack>>, Error> {
        let unless_forced = |result: Result<Result<Link, Error>, Error>| match result.flatten() {
            Err(error) if !force || write_back => Err(error),
            result => Ok(result.ok()),
        };
        let is_reachable =
            unless_forced(time_limited(CATCH_UP_TIMEOUT, self.catch_up()).await)?.is_some();
        // If Redis is unreachable, the commands in flight end by their own timeout.
        let hold = self.shared.switch.pause();
        let paused = if force { hold.await } else { time_limited(PAUSE_TIMEOUT, hold).await? };
        let final_sync = async {
            // Forward any messages that scripts have published in Redis.
            messages.flush().await;
            self.catch_up().await
        };
        let link = if is_reachable {
            unless_forced(time_limited(PAUSE_TIMEOUT, final_sync).await)?
        } else {
            None
        };
        let mut steps = self.steps.lock().await;
        if steps.mark.place.is_none() && !force {
            return Err(Error::Unfit("the cluster has only a part of Redis' snapshot"));
        }
        if steps.mark.refused > 0 && !force {
            return Err(Error::Incomplete { count: steps.mark.refused });
        }
        let in_step = |link| WriteBack::in_sync(&self.shared, link, steps.mark.refused > 0);
        let redis = link.filter(|_| write_back).map(in_step);
        *self.shared.divergence.lock() = None;
        steps.set_primary(Primary::Cluster).await?;
        paused.open_to_cluster();
        self.shared.set_activity(if write_back {
            &Activity::WritingBack
        } else {
            &Activity::Promoted
        });
        // No more awaits: the replication future must be dropped before it can take `steps` again.
        Ok(redis.map(Box::new))
    }

    /// Waits until the cluster reaches Redis' current offset. Returns the connection used to ask.
    async fn catch_up(&self) -> Result<Link, Error> {
        let mut link = self.shared.connect().await?;
        // Redis changes its replication ID when its first replica attaches, so wait for that.
        self.wait_for(|_| true).await;
        let info = link.text(&[b"INFO", b"replication"]).await?;
        let offset = field(&info, "master_repl_offset").and_then(|it| it.parse::<u64>().ok());
        let end = field(&info, "master_replid").zip(offset);
        let (history, offset) = end.ok_or_else(|| Error::redis(info.as_bytes()))?;
        self.wait_for(|pos| pos.history == history && pos.offset >= offset).await;
        Ok(link)
    }

    async fn wait_for(&self, predicate: impl Fn(&StreamPlace) -> bool) {
        let progress = self.shared.node.consensus().progress();
        loop {
            // Read the index before the mark, so that an entry applied in between is not missed.
            let next = progress.applied().saturating_add(1);
            if self.shared.mark().and_then(|mark| mark.place).is_some_and(|pos| predicate(&pos)) {
                return;
            }
            progress.reached(next).await;
        }
    }

    async fn write_back(
        &self,
        messages: MessageRelay,
        mut redis: Box<WriteBack>,
        orders: &mut Orders,
    ) -> Result<Stage, Error> {
        let shared = &self.shared;
        loop {
            let start = Instant::now();
            let delay = match redis.round(shared, false).await {
                Ok(()) => start.elapsed().saturating_mul(3).clamp(ROUND_DELAY_MIN, ROUND_DELAY_MAX),
                Err(error @ Error::OtherBridge { .. }) => {
                    tracing::error!(%error, "bridge: not writing back");
                    return Ok(Stage::Promoted);
                }
                Err(error) => {
                    shared.set_activity(&Activity::Disconnected { reason: error.to_string() });
                    ROUND_DELAY_MAX
                }
            };
            let (order, reply_tx) = tokio::select! {
                order = next_order(orders) => order,
                () = sleep(delay) => continue,
            };
            match order {
                Order::Promote { write_back: false, .. } => {
                    // Best effort: first apply the writes made through other nodes.
                    let _confirmed = shared.node.consensus().confirm_read().await;
                    let failure = redis.complete(shared).await.err();
                    shared.set_activity(&Activity::Promoted);
                    respond(
                        reply_tx,
                        Ok(failure.map(|error| format!("Redis lacks changes: {error}"))),
                    );
                    return Ok(Stage::Promoted);
                }
                Order::Demote => match self.demote(&messages, &mut redis).await {
                    Ok(()) => {
                        respond(reply_tx, Ok(None));
                        return Ok(Stage::Follow(messages));
                    }
                    Err(error @ Error::OtherBridge { .. }) => return Err(error),
                    Err(error) => respond(reply_tx, Err(error)),
                },
                Order::Promote { .. } | Order::WriteBack => respond(reply_tx, Ok(None)),
            }
        }
    }

    async fn demote(&self, messages: &MessageRelay, redis: &mut WriteBack) -> Result<(), Error> {
        let shared = &self.shared;
        redis.complete(shared).await?;
        time_limited(CATCH_UP_TIMEOUT, messages.flush()).await?;
        let paused = time_limited(PAUSE_TIMEOUT, shared.switch.pause()).await?;
        let mut steps = self.steps.lock().await;
        // Stop writes on all nodes, so that the final round leaves Redis complete.
        steps.set_primary(Primary::Neither).await?;
        let final_sync = async {
            redis.complete(shared).await?;
            redis.load_scripts(shared).await
        };
        if let Err(error) = time_limited(PAUSE_TIMEOUT, final_sync).await.flatten() {
            steps.set_primary(Primary::Cluster).await?;
            return Err(error);
        }
        steps.set_primary(Primary::Redis).await?;
        paused.open_to_redis();
        shared.set_activity(&Activity::Loading);
        Ok(())
    }

    async fn run_promoted(&self, orders: &mut Orders) -> Stage {
        self.shared.set_activity(&Activity::Promoted);
        loop {
            let (order, reply_tx) = next_order(orders).await;
            let outcome = match order {
                Order::Promote { write_back: false, .. } => Ok(None),
                Order::Promote { .. } | Order::WriteBack => match self.begin_write_back().await {
                    Ok(stage) => {
                        respond(reply_tx, Ok(None));
                        return stage;
                    }
                    Err(error) => Err(error),
                },
                Order::Demote => {
                    Err(Error::Unfit("Redis lacks the cluster's changes; run --write-back first"))
                }
            };
            respond(reply_tx, outcome);
        }
    }
}
