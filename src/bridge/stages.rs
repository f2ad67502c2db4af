//! The stages of a migration, and the transitions between them.
//!
//! A change of sides goes: catch up, pause the clients, catch up again, write the mark, resume the
//! clients. Invariant: a side takes writes only when it has everything that the other has
//! acknowledged, unless the operator forces it.
//!
//! ```text
//!            promote              write back
//!  Follow ──────────► Promoted ◄──────────────► WriteBack
//!    ▲ │                           promote        ▲ │
//!    │ └────────── promote and write back ────────┘ │
//!    └─────────────────── demote ───────────────────┘
//! ```

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::error::Error;
use super::link::{Link, NAME, field};
use super::messages::Messages;
use super::replica;
use super::shared::{Activity, Shared};
use super::steps::Steps;
use super::switch::PauseGuard;
use super::write_back::WriteBack;
use crate::command::bridge::{BridgeMark, Primary, StreamPlace};

/// How long a change of sides waits for the copy, while clients go on.
const CATCH_UP_MAX: Duration = Duration::from_secs(15);
/// How long each part of it may take while they are held.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// The least time between two rounds of writing back.
const PAUSE: Duration = Duration::from_millis(50);
/// The time after a round that has failed.
const PAUSE_FAILED: Duration = Duration::from_secs(2);

/// What an operator asks of a bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// The cluster shall take the writes.
    Promote {
        /// Also if it lacks something that Redis has, or Redis does not answer.
        force: bool,
        /// Whether Redis gets the cluster's changes from then on.
        write_back: bool,
    },
    /// The promoted cluster shall be copied to the Redis, which must be empty, and then its changes.
    WriteBack,
    /// The Redis shall take the writes again, and the cluster follow it.
    Demote,
}

/// Who hears how an order went: with a warning, if there is one.
pub(super) type Asker = oneshot::Sender<Result<Option<String>, Error>>;
type Orders = mpsc::Receiver<(Order, Asker)>;

enum Stage {
    Follow(Messages),
    WriteBack(Messages, Box<WriteBack>),
    Promoted,
}

/// Runs a bridge until it cannot go on. Clients are `held` until it knows its side.
pub(super) async fn run(
    shared: Arc<Shared>,
    held: PauseGuard,
    mut orders: Orders,
) -> Result<Infallible, Error> {
    let last = last_mark(&shared).await;
    let primary = last.as_ref().map(|mark| mark.primary);
    let stages = Stages { steps: Mutex::new(Steps::new(shared.node.clone(), last)), shared };
    let mut stage = match stages.first(primary).await {
        Ok(stage) => stage,
        Err(error) => {
            // No write of a client may land in a cluster that was meant to follow.
            held.open_to_redis();
            return Err(error);
        }
    };
    if matches!(stage, Stage::Follow(_)) {
        held.open_to_redis()
    } else {
        held.open_to_cluster()
    }
    loop {
        stage = match stage {
            Stage::Follow(messages) => tokio::select! {
                error = Box::pin(replica::follow(&stages.shared, &stages.steps)) => return Err(error),
                stage = Box::pin(stages.follow(messages, &mut orders)) => stage,
            },
            Stage::WriteBack(messages, redis) => {
                Box::pin(stages.write_back(messages, redis, &mut orders)).await?
            }
            Stage::Promoted => Box::pin(stages.rest(&mut orders)).await,
        };
    }
}

/// Another living node that follows Redis, if there is one.
fn rival(shared: &Shared) -> Option<Error> {
    let node = shared.mark().filter(|mark| mark.primary != Primary::Cluster)?.node;
    let lives = shared.node.consensus().sessions().borrow().values().any(|peer| peer.node == node);
    (lives && node != shared.node.id()).then_some(Error::OtherBridge { node })
}

/// The mark that this bridge continues. Leaves the session of a bridge that was just killed the time to end.
async fn last_mark(shared: &Shared) -> Option<BridgeMark> {
    shared.node.ready().await;
    let mut sessions = shared.node.consensus().sessions();
    let alone = async { while rival(shared).is_some() && sessions.changed().await.is_ok() {} };
    let _is_alone = timeout(shared.node.config().cluster.session_timeout * 2, alone).await;
    shared.mark()
}

/// Waits for an order whose asker still waits.
async fn next(orders: &mut Orders) -> (Order, Asker) {
    loop {
        match orders.recv().await {
            Some((_, asker)) if asker.is_closed() => {}
            Some(order) => return order,
            None => std::future::pending().await,
        }
    }
}

fn answer(asker: Asker, outcome: Result<Option<String>, Error>) {
    // An operator who has stopped waiting finds the outcome in the status.
    let _heard = asker.send(outcome);
}

async fn in_time<T>(most: Duration, work: impl Future<Output = T>) -> Result<T, Error> {
    timeout(most, work).await.map_err(|_| Error::Late(most))
}

struct Stages {
    shared: Arc<Shared>,
    steps: Mutex<Steps>,
}

impl Stages {
    /// Finds the stage at the start. What the cluster remembers counts more than the configuration.
    async fn first(&self, primary: Option<Primary>) -> Result<Stage, Error> {
        let shared = &self.shared;
        if let Some(error) = rival(shared) {
            return Err(error);
        }
        let write_back = shared.node.config().bridge.write_back;
        match primary {
            None if write_back => return self.begin_write_back().await,
            None => {
                self.check_redis().await?;
                if let keys @ 1.. = shared.keys() {
                    return Err(Error::ClusterNotEmpty { keys });
                }
            }
            Some(Primary::Redis) => {}
            Some(primary @ (Primary::Cluster | Primary::Neither)) => {
                // A demotion that was cut short is taken back.
                if primary == Primary::Neither {
                    self.steps.lock().await.appoint(Primary::Cluster).await?;
                }
                let begun =
                    if write_back { self.begin_write_back().await } else { Ok(Stage::Promoted) };
                // A node that restarts must serve, also without its Redis.
                let begun =
                    begun.inspect_err(|error| tracing::error!(%error, "bridge: not writing back"));
                return Ok(begun.unwrap_or(Stage::Promoted));
            }
        }
        self.steps.lock().await.appoint(Primary::Redis).await?;
        let messages = Messages::start(shared);
        // While Redis is down, clients shall hear that.
        let _is_connected = timeout(HOLD_MAX, messages.flush()).await;
        Ok(Stage::Follow(messages))
    }

    async fn check_redis(&self) -> Result<(), Error> {
        let info = self.shared.link().await?.text(&[b"INFO"]).await?;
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
        *steps = Steps::new(self.shared.node.clone(), self.shared.mark());
        if steps.mark.primary != Primary::Cluster {
            return Err(Error::Unfit("the cluster follows a Redis"));
        }
        steps.appoint(Primary::Cluster).await?;
        self.shared.show(&Activity::Copying);
        Ok(Stage::WriteBack(Messages::start(&self.shared), Box::new(redis)))
    }

    async fn follow(&self, messages: Messages, orders: &mut Orders) -> Stage {
        loop {
            let (order, asker) = next(orders).await;
            let outcome = match order {
                Order::Promote { force, write_back } => {
                    let warning = self.left_behind().await;
                    match self.promote(&messages, force, write_back).await {
                        Ok(redis) => {
                            answer(asker, Ok(warning));
                            return redis
                                .map_or(Stage::Promoted, |it| Stage::WriteBack(messages, it));
                        }
                        Err(error) => Err(error),
                    }
                }
                Order::WriteBack => Err(Error::Unfit("Redis takes the writes; add --promote")),
                Order::Demote => Ok(None),
            };
            answer(asker, outcome);
        }
    }

    /// A warning about clients that are still connected to Redis.
    async fn left_behind(&self) -> Option<String> {
        let ask = async {
            self.shared.link().await?.text(&[b"CLIENT", b"LIST", b"TYPE", b"normal"]).await
        };
        let clients = timeout(HOLD_MAX, ask).await.ok()?.ok()?;
        let count = clients.lines().filter(|line| !line.contains(NAME)).count();
        (count > 0).then(|| {
            format!("Redis still has {count} clients; their writes do not reach the cluster")
        })
    }

    async fn promote(
        &self,
        messages: &Messages,
        force: bool,
        write_back: bool,
    ) -> Result<Option<Box<WriteBack>>, Error> {
        let unless_forced = |caught: Result<Result<Link, Error>, Error>| match caught.flatten() {
            Err(error) if !force || write_back => Err(error),
            caught => Ok(caught.ok()),
        };
        let answers = unless_forced(in_time(CATCH_UP_MAX, self.catch_up()).await)?.is_some();
        // Without Redis, the commands that are under way end by their own limit.
        let hold = self.shared.switch.hold();
        let held = if force { hold.await } else { in_time(HOLD_MAX, hold).await? };
        let last = async {
            // Scripts may have published.
            messages.flush().await;
            self.catch_up().await
        };
        let link = if answers { unless_forced(in_time(HOLD_MAX, last).await)? } else { None };
        let mut steps = self.steps.lock().await;
        if steps.mark.place.is_none() && !force {
            return Err(Error::Unfit("the cluster has only a part of Redis' snapshot"));
        }
        if steps.mark.refused > 0 && !force {
            return Err(Error::Incomplete { count: steps.mark.refused });
        }
        let in_step = |link| WriteBack::in_step(&self.shared, link, steps.mark.refused > 0);
        let redis = link.filter(|_| write_back).map(in_step);
        *self.shared.lacking.lock() = None;
        steps.appoint(Primary::Cluster).await?;
        held.open_to_cluster();
        self.shared.show(if write_back { &Activity::WritingBack } else { &Activity::Promoted });
        // Nothing may be awaited from here on: the replica must be dropped before it gets the lock.
        Ok(redis.map(Box::new))
    }

    /// Waits until the cluster has all that Redis has now. Gives the connection on which it has asked.
    async fn catch_up(&self) -> Result<Link, Error> {
        let mut link = self.shared.link().await?;
        // Redis takes another replication ID for its first replica.
        self.reached(|_| true).await;
        let info = link.text(&[b"INFO", b"replication"]).await?;
        let offset = field(&info, "master_repl_offset").and_then(|it| it.parse::<u64>().ok());
        let end = field(&info, "master_replid").zip(offset);
        let (history, offset) = end.ok_or_else(|| Error::redis(info.as_bytes()))?;
        self.reached(|place| place.history == history && place.offset >= offset).await;
        Ok(link)
    }

    async fn reached(&self, is_far: impl Fn(&StreamPlace) -> bool) {
        let progress = self.shared.node.consensus().progress();
        loop {
            let next = progress.applied().saturating_add(1);
            if self.shared.mark().and_then(|mark| mark.place).is_some_and(|place| is_far(&place)) {
                return;
            }
            progress.reached(next).await;
        }
    }

    async fn write_back(
        &self,
        messages: Messages,
        mut redis: Box<WriteBack>,
        orders: &mut Orders,
    ) -> Result<Stage, Error> {
        let shared = &self.shared;
        loop {
            let began = Instant::now();
            let pause = match redis.round(shared, false).await {
                Ok(()) => began.elapsed().saturating_mul(3).clamp(PAUSE, PAUSE_FAILED),
                Err(error @ Error::OtherBridge { .. }) => {
                    tracing::error!(%error, "bridge: not writing back");
                    return Ok(Stage::Promoted);
                }
                Err(error) => {
                    shared.show(&Activity::Disconnected { why: error.to_string() });
                    PAUSE_FAILED
                }
            };
            let (order, asker) = tokio::select! {
                order = next(orders) => order,
                () = sleep(pause) => continue,
            };
            match order {
                Order::Promote { write_back: false, .. } => {
                    // Writes at other nodes are applied here first, if there is a leader.
                    let _confirmed = shared.node.consensus().confirm_read().await;
                    let failure = redis.complete(shared).await.err();
                    shared.show(&Activity::Promoted);
                    answer(asker, Ok(failure.map(|error| format!("Redis lacks changes: {error}"))));
                    return Ok(Stage::Promoted);
                }
                Order::Demote => match self.demote(&messages, &mut redis).await {
                    Ok(()) => {
                        answer(asker, Ok(None));
                        return Ok(Stage::Follow(messages));
                    }
                    Err(error @ Error::OtherBridge { .. }) => return Err(error),
                    Err(error) => answer(asker, Err(error)),
                },
                Order::Promote { .. } | Order::WriteBack => answer(asker, Ok(None)),
            }
        }
    }

    async fn demote(&self, messages: &Messages, redis: &mut WriteBack) -> Result<(), Error> {
        let shared = &self.shared;
        redis.complete(shared).await?;
        in_time(CATCH_UP_MAX, messages.flush()).await?;
        let held = in_time(HOLD_MAX, shared.switch.hold()).await?;
        let mut steps = self.steps.lock().await;
        steps.appoint(Primary::Neither).await?;
        let last = async {
            redis.complete(shared).await?;
            redis.load_scripts(shared).await
        };
        if let Err(error) = in_time(HOLD_MAX, last).await.flatten() {
            steps.appoint(Primary::Cluster).await?;
            return Err(error);
        }
        steps.appoint(Primary::Redis).await?;
        held.open_to_redis();
        shared.show(&Activity::Loading);
        Ok(())
    }

    async fn rest(&self, orders: &mut Orders) -> Stage {
        self.shared.show(&Activity::Promoted);
        loop {
            let (order, asker) = next(orders).await;
            let outcome = match order {
                Order::Promote { write_back: false, .. } => Ok(None),
                Order::Promote { .. } | Order::WriteBack => match self.begin_write_back().await {
                    Ok(stage) => {
                        answer(asker, Ok(None));
                        return stage;
                    }
                    Err(error) => Err(error),
                },
                Order::Demote => {
                    Err(Error::Unfit("Redis lacks the cluster's changes; run --write-back first"))
                }
            };
            answer(asker, outcome);
        }
    }
}
