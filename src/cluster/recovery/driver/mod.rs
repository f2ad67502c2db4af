//! The task that carries out recoveries. It passes events to the recovery's state machine, and
//! performs the I/O that this asks for.
//!
//! It owns the [`EngineKey`], so no other code can replace the Raft engine. Other tasks send it
//! requests. The check of the lock files (the fast path), the probes of other nodes (the slow
//! path), an attempt to restart the cluster, and a change of the engine each have one slot for
//! their running operation. So a slow probe never delays a failover. Invariant: a change runs to
//! its end, unless the node stops.

mod calls;
pub(super) mod cell;
pub(super) mod copies;
mod engine;
pub(super) mod lease;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_base::ids::NodeId;
use quorate_base::time::{beat, timeouts};
use quorate_raft::error::Error;
use quorate_raft::replica::engine::{EngineKey, Phase};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

use self::copies::Basis;
use super::machine::change::Change;
use super::machine::founding::{Failure, Founding};
use super::machine::observation::Observation;
use super::machine::silence::POLL_INTERVAL;
use super::machine::{Action, Event};
use super::shared::Recovery;

/// Maximum number of waiting requests of each kind, and of waiting changes.
const QUEUE_MAX: usize = 16;

type Reply = oneshot::Sender<Result<bool, Failure>>;

/// A running operation, if any.
type Slot<T> = Option<BoxFuture<'static, T>>;

/// Who has sent an event, and the state that came with it.
#[derive(Default)]
struct Caller {
    basis: Option<Basis>,
    reply: Option<Reply>,
}

/// Sends requests to the driver.
pub(crate) struct Handle {
    requests: mpsc::Sender<(Event, Caller)>,
    /// These wait until no founding runs.
    foundings: mpsc::Sender<(Event, Caller)>,
}

/// What the driver's task needs to start.
pub(crate) struct Inbox {
    requests: mpsc::Receiver<(Event, Caller)>,
    foundings: mpsc::Receiver<(Event, Caller)>,
    key: EngineKey,
}

impl Handle {
    pub(crate) fn new(key: EngineKey) -> (Self, Inbox) {
        let (requests, request_queue) = mpsc::channel(QUEUE_MAX);
        let (foundings, founding_queue) = mpsc::channel(QUEUE_MAX);
        let inbox = Inbox { requests: request_queue, foundings: founding_queue, key };
        (Self { requests, foundings }, inbox)
    }

    /// Passes `event` to the machine, and waits for the change that it causes, if any.
    pub(crate) async fn ask(&self, event: Event) -> Result<bool, Failure> {
        send(&self.requests, event, None).await
    }

    /// Replaces the engine. Returns `false` if `change` was no longer due.
    pub(crate) async fn change(&self, change: Change) -> Result<bool, Error> {
        self.change_with(change, Basis::Local).await
    }

    /// Like [`Self::change`], with the state that a new formation begins with.
    pub(crate) async fn change_with(&self, change: Change, basis: Basis) -> Result<bool, Error> {
        let result = send(&self.requests, Event::ChangeAsked(change), Some(basis)).await;
        result.map_err(Failure::into_error)
    }

    /// Runs `founding`, with its state if that is loaded already. Returns whether it has succeeded.
    pub(crate) async fn found(
        &self,
        founding: Founding,
        basis: Option<Basis>,
    ) -> Result<bool, Failure> {
        send(&self.foundings, Event::FoundingAsked(Box::new(founding)), basis).await
    }
}

async fn send(
    queue: &mpsc::Sender<(Event, Caller)>,
    event: Event,
    basis: Option<Basis>,
) -> Result<bool, Failure> {
    let (reply, result) = oneshot::channel();
    queue.send((event, Caller { basis, reply: Some(reply) })).await.map_err(|_| Error::Stopped)?;
    result.await.map_err(|_| Error::Stopped)?
}

impl Caller {
    fn has_given_up(&self) -> bool {
        self.reply.as_ref().is_some_and(Reply::is_closed)
    }

    fn answer(&mut self, result: Result<bool, Failure>) {
        if let Some(reply) = self.reply.take() {
            // The caller may have given up.
            let _is_gone = reply.send(result).is_err();
        }
    }
}

/// A change that waits for its turn.
struct Job {
    change: Change,
    caller: Caller,
    /// Whether it is the last step of the founding.
    is_install: bool,
}

struct Driver {
    shared: Arc<Recovery>,
    /// `None` while a change runs.
    key: Option<EngineKey>,
    jobs: VecDeque<Job>,
    /// Shows the deaths since the locks were last read.
    dead: watch::Receiver<BTreeSet<NodeId>>,
    /// The task that waits for the founding, and the founding's state.
    founder: Caller,
    change: Slot<(EngineKey, Job, Result<bool, Error>)>,
    founding: Slot<(Event, Option<Basis>)>,
    fast_path: Slot<Event>,
    slow_path: Slot<Event>,
}

/// Drives the machine until the node is dropped.
pub(crate) async fn run(shared: Arc<Recovery>, inbox: Inbox) {
    let Inbox { mut requests, mut foundings, key } = inbox;
    let mut following = shared.replica.state.role.watch_following();
    let mut driver = Driver {
        dead: shared.dead.subscribe(),
        shared,
        key: Some(key),
        jobs: VecDeque::new(),
        founder: Caller::default(),
        change: None,
        founding: None,
        fast_path: None,
        slow_path: None,
    };
    loop {
        driver.start_change();
        if *following.borrow() {
            driver.start_timers();
        }
        let is_founding = driver.shared.machine().is_founding();
        tokio::select! {
            biased;
            Ok(()) = following.changed() => (driver.fast_path, driver.slow_path) = (None, None),
            (key, job, result) = finished(&mut driver.change) => {
                driver.key = Some(key);
                driver.end_change(job, result);
            }
            (event, basis) = finished(&mut driver.founding) => {
                driver.founder.basis = basis.or(driver.founder.basis.take());
                driver.handle(event, Caller::default());
            }
            event = finished(&mut driver.fast_path) => driver.handle(event, Caller::default()),
            event = finished(&mut driver.slow_path) => driver.handle(event, Caller::default()),
            Some((event, caller)) = foundings.recv(), if !is_founding => {
                if !caller.has_given_up() {
                    driver.founder = caller;
                    driver.handle(event, Caller::default());
                }
            }
            Some((event, caller)) = requests.recv(), if driver.jobs.len() < QUEUE_MAX => {
                driver.handle(event, caller);
            }
        }
    }
}

/// Waits for the operation in `slot`, and empties the slot. Never returns if it is empty.
async fn finished<T>(slot: &mut Slot<T>) -> T {
    let Some(operation) = slot else { return std::future::pending().await };
    let output = operation.await;
    *slot = None;
    output
}

impl Driver {
    fn handle(&mut self, event: Event, mut caller: Caller) {
        if matches!(event, Event::LocksRead(_)) {
            self.dead.mark_unchanged();
        }
        let actions = self.shared.machine.handle(&self.shared.facts(), event);
        for action in actions {
            self.perform(action, &mut caller);
        }
        caller.answer(Ok(true));
    }

    fn perform(&mut self, action: Action, caller: &mut Caller) {
        let shared = Arc::clone(&self.shared);
        let replica = &self.shared.replica;
        match action {
            Action::Probe(targets) => self.slow_path = Some(calls::count(shared, targets).boxed()),
            Action::AskAdmission(request) => {
                self.slow_path =
                    Some(calls::ask_admission(shared, request).map(Event::Admitted).boxed());
            }
            Action::ShareTickets(acquisition) => {
                self.slow_path =
                    Some(lease::acquire(shared, acquisition).map(Event::TicketsShared).boxed());
            }
            Action::Survey { nodes, next } => {
                self.fast_path = Some(calls::survey(shared, nodes, next).boxed());
            }
            Action::FollowClaim(claim) => {
                self.fast_path = Some(calls::follow_claim(shared, claim).boxed());
            }
            Action::Scan { reads_journals } => {
                self.await_step(copies::scan(shared, reads_journals))
            }
            Action::Load(source) => {
                let given = self.founder.basis.take();
                self.founding = Some(copies::load(shared, source, given).boxed());
            }
            Action::AskPromises { peers, from, next } => {
                self.await_step(
                    calls::ask_promises(shared, peers, from, next).map(Event::Promised),
                );
            }
            Action::AcquireLease(acquisition) => {
                self.await_step(lease::acquire(shared, acquisition).map(Event::Acquired))
            }
            Action::Install(start) => {
                let caller = Caller { basis: self.founder.basis.take(), reply: None };
                self.jobs.push_back(Job { change: Change::Found(start), caller, is_install: true });
            }
            Action::Conclude(result) => {
                if let Some(Basis::Loaded(unused)) = self.founder.basis.take() {
                    replica.state.drop_in_background(unused.1);
                }
                self.founder.answer(result);
            }
            Action::Change(change) => {
                let caller = std::mem::take(caller);
                self.jobs.push_back(Job { change, caller, is_install: false });
            }
            Action::StopVoting { to, next } => replica.yield_promise.set(to, next),
            Action::ResumeVoting => {
                shared.observers.contact.renew();
                replica.yield_promise.clear();
            }
            Action::RecordPromises(promises) => {
                replica.state.record(|recorder| recorder.record_promises(&promises));
            }
            Action::Announce(formation) => calls::announce(&shared, formation),
            Action::WatchStore(address) => shared.store.use_journal_address(&address),
            Action::RevokePermit => shared.store.permit().revoke(),
            Action::Refuse(reason) => caller.answer(Err(Failure::Refused(reason))),
        }
    }

    fn await_step(&mut self, step: impl Future<Output = Event> + Send + 'static) {
        self.founding = Some(step.map(|event| (event, None)).boxed());
    }

    /// Starts the oldest change that is still due, unless one runs.
    fn start_change(&mut self) {
        while self.key.is_some()
            && let Some(mut job) = self.jobs.pop_front()
        {
            let is_due = !job.caller.has_given_up()
                && self.shared.with_machine(|it, facts| it.allows(facts, &job.change));
            let Some(mut key) = self.key.take_if(|_| is_due) else {
                self.end_change(job, Ok(false));
                continue;
            };
            let shared = Arc::clone(&self.shared);
            let basis = job.caller.basis.take().unwrap_or(Basis::Local);
            let change = async move {
                let result = engine::replace(&shared, &mut key, &job.change, basis).await;
                (key, job, result)
            };
            self.change = Some(change.boxed());
        }
    }

    fn end_change(&mut self, job: Job, result: Result<bool, Error>) {
        let Job { change, mut caller, is_install } = job;
        let event = if is_install { Event::Installed } else { Event::Changed };
        self.handle(event(change, result.clone()), Caller::default());
        caller.answer(result.map_err(Failure::Node));
    }

    /// Lets the slow path and the fast path wait for their next turn, unless they are busy.
    fn start_timers(&mut self) {
        let now = Instant::now();
        let machine = self.shared.machine();
        if let Some(at) = machine.next_probe_round(now).filter(|_| self.slow_path.is_none()) {
            self.slow_path = Some(await_probe_round(Arc::clone(&self.shared), at).boxed());
        }
        if let Some(at) = machine.next_lock_check(now).filter(|_| self.fast_path.is_none()) {
            self.fast_path =
                Some(await_trouble(Arc::clone(&self.shared), self.dead.clone(), at).boxed());
        }
    }
}

async fn rest_until(at: Instant) {
    // Even a timer that has expired would cost a wakeup.
    if at > Instant::now() {
        sleep_until(at).await;
    }
}

async fn await_probe_round(shared: Arc<Recovery>, at: Instant) -> Event {
    rest_until(at).await;
    let is_member = shared.replica.is_member();
    beat::next(if is_member { timeouts::IDLE_INTERVAL } else { timeouts::POLL_INTERVAL }).await;
    let has_records = !shared.replica.has_entries() && !shared.machine_records().is_empty();
    Event::ProbeRoundDue { has_records }
}

/// Waits until this node misses its leader, or a process of its machine has died.
async fn await_trouble(
    shared: Arc<Recovery>,
    mut dead: watch::Receiver<BTreeSet<NodeId>>,
    at: Instant,
) -> Event {
    let Recovery { replica, observers, .. } = &*shared;
    rest_until(at).await;
    loop {
        let is_idle = observers.has_live_leader() || !replica.links.formation().is_some();
        // A large fleet cannot afford that all its nodes poll quickly.
        let is_idle = is_idle || replica.pace() > 2;
        let pause =
            if is_idle { beat::next(observers.poll_interval()) } else { sleep(POLL_INTERVAL) };
        tokio::select! {
            _ = dead.changed() => {}
            () = pause => {}
        }
        // No event marks the loss of a leader. This loop is the first to see its silence.
        if !shared.is_at_rest() {
            shared.disturbed.notify_one();
        }
        if !matches!(replica.engines.phase(), Phase::Running(_)) || !replica.has_entries() {
            continue;
        }
        // Followers record each heartbeat directly. Leaders and observers only know its age.
        if replica.is_leader() || !replica.votes() {
            observers.contact.record_indirect(observers.freshness().0);
        }
        // The kernel notifies `deaths` of each exit, so the locks need no check until then.
        let promised = replica.yield_promise.current(&replica.links.host);
        let is_calm = promised.is_none_or(|(to, _)| to == replica.node)
            && observers.has_live_leader()
            && shared.dead.borrow().is_empty()
            && replica.log.last_index() >= observers.upstream.max_commit(replica.links.formation());
        if !is_calm {
            return Event::LocksRead(Box::new(shared.read_locks()));
        }
        shared.observe(Observation::LeaderHeard);
    }
}
