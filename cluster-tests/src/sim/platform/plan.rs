//! Draws how a platform and its game behave, and what happens to them.
//!
//! Invariant: every fault ends, and a service without a network has one lasting container.

use std::time::Duration;

use super::provider::{Provider, Purpose};
use crate::harness::rng::Rng;
use crate::sim::setup::{odds, weighted};

/// Which containers of the live release get players.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Routing {
    /// All of them. A deploy waits for no health check either.
    Unchecked,
    /// Those that have passed one health check.
    CheckedOnce,
    /// Those that have passed one within this time.
    Checked(Duration),
}

/// Which containers DNS lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listing {
    All,
    OnceHealthy,
    WhileHealthy,
}

/// What the replacement of a crashed container keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keeps {
    Nothing,
    Address,
    /// The address, the host name and the kernel, as in a pod of Kubernetes.
    Kernel,
    /// The address, the host name, the kernel and the files.
    Machine,
}

/// How the game's start depends on the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Startup {
    Independent,
    /// It calls `listen`, which opens the port once the node is ready.
    WaitsInListen,
    /// It awaits a call to the cluster before it calls `listen`.
    WaitsBeforeListen,
}

/// What is wrong with a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// It never calls `listen`. If it `blocks`, its thread does nothing else either.
    Hangs {
        blocks: bool,
    },
    /// It crashes this long after each start.
    Crashes(Duration),
    WrongKey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Deploy,
    /// The platform gives up on this release, or a good one follows it.
    BadDeploy(Flaw),
    /// A deploy, and after this time the return to the release before it.
    Rollback(Duration),
    /// All of production's processes crash.
    Crash,
    /// One of them crashes after this time.
    CrashOne(Duration),
    /// The game's thread hangs in one container.
    Hang(Duration),
    /// One process is stopped, as by SIGSTOP.
    Pause(Duration),
    /// One container loses the private network.
    Cut(Duration),
    /// The bucket fails, perhaps only for the containers that exist already.
    Outage {
        time: Duration,
        spares_new: bool,
        is_silent: bool,
    },
    /// The bucket's key is revoked, and after this time a deploy brings a new one.
    Revoke(Duration),
    /// Production is stopped for this time. Something else may start meanwhile.
    Sleep(Duration, Option<Purpose>),
    /// A container starts beside production.
    Add(Purpose),
    /// No new player arrives for this time.
    Lull(Duration),
    Wait(Duration),
    /// Waits until the faults have ended, and a player has got in.
    Settle,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Dns {
    pub(super) listing: Listing,
    pub(super) add_lag: Duration,
    pub(super) drop_lag: Duration,
    /// How long each container keeps an answer.
    pub(super) cache: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Platform {
    pub(super) provider: Provider,
    /// The number of containers of a release.
    pub(super) size: usize,
    pub(super) has_network: bool,
    /// Whether a container without a node refuses packets, or is silent.
    pub(super) refuses: bool,
    /// Whether a new container gets the lowest free address.
    pub(super) reuses_addresses: bool,
    pub(super) dns: Dns,
    pub(super) routing: Routing,
    /// From the moment at which a release may get the traffic until it does.
    pub(super) switch_time: Duration,
    /// From then until the old containers get SIGTERM.
    pub(super) overlap: Duration,
    /// From SIGTERM to SIGKILL.
    pub(super) grace: Duration,
    pub(super) restart_delay: Duration,
    pub(super) restart_keeps: Keeps,
    /// How long a request to the bucket takes.
    pub(super) request_time: Duration,
}

/// The work that a game with movable rooms does before it can take one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Analysis {
    /// The container's share of a core, in percent.
    pub(super) quota: u32,
    /// How long the work takes with that share.
    pub(super) time: Duration,
    /// Whether it is done only once the node is ready, which is a planted fault.
    pub(super) is_late: bool,
}

/// How the game and its players behave.
#[derive(Clone, Copy, Debug)]
pub(super) struct Habits {
    pub(super) startup: Startup,
    /// From the node's start until the game wants to listen.
    pub(super) boot_time: Duration,
    pub(super) analysis: Option<Analysis>,
    /// How long it takes to save the rooms.
    pub(super) save_time: Duration,
    pub(super) arrival_interval: Duration,
    /// How long a player stays connected.
    pub(super) stay: Duration,
}

impl Habits {
    /// Returns the time from the node's start until the game could serve.
    pub(super) fn start_time(&self) -> Duration {
        self.boot_time + self.analysis.map_or(Duration::ZERO, |it| it.time)
    }

    /// Returns `true` if the game holds its node back while it starts.
    pub(super) fn holds_node(&self) -> bool {
        self.analysis.is_some_and(|it| !it.is_late)
    }
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) platform: Platform,
    pub(super) habits: Habits,
    pub(super) events: Vec<Event>,
}

fn one_of<T: Copy, const N: usize>(rng: &mut Rng, choices: [T; N]) -> T {
    choices[rng.below(N)]
}

pub(super) fn seconds(rng: &mut Rng, from: u64, to: u64) -> Duration {
    rng.between(Duration::from_secs(from), Duration::from_secs(to))
}

/// Draws a time up to one of `limits`, which are seconds.
fn up_to<const N: usize>(rng: &mut Rng, limits: [u64; N]) -> Duration {
    let limit = one_of(rng, limits);
    seconds(rng, 0, limit)
}

impl Plan {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        use Startup::{Independent, WaitsBeforeListen, WaitsInListen};
        let platform = Platform::draw(rng);
        let habits = Habits {
            startup: one_of(rng, [Independent, Independent, WaitsInListen, WaitsBeforeListen]),
            boot_time: up_to(rng, [0, 1, 6]),
            analysis: None,
            save_time: up_to(rng, [0, 1, 3]),
            arrival_interval: seconds(rng, 1, 4),
            stay: Duration::from_secs(one_of(rng, [0, 15, 3_600, 3_600])),
        };
        let mut events = Vec::new();
        for _ in 0..2 + rng.below(3) {
            events.push(Event::Wait(up_to(rng, [1, 5, 12])));
            let event = platform.draw_event(rng);
            events.push(event);
            // Chance alone seldom puts a deploy into such an outage, where two sides may serve.
            if matches!(event, Event::Outage { spares_new: true, time, .. } if time.as_secs() > 25)
            {
                events.push(Event::Deploy);
            }
            // Otherwise the next event meets the faults of this one.
            events.extend(odds(rng, 50).then_some(Event::Settle));
        }
        Self { platform, habits, events }
    }

    /// Makes the game a large one on a small container, and begins with an event for its start.
    pub(super) fn slow_down_starts(&mut self, rng: &mut Rng, is_late: bool) {
        let quota = one_of(rng, [10, 10, 25, 50, 100]);
        let time = seconds(rng, 1, 5) * 100 / quota;
        self.habits.analysis = Some(Analysis { quota, time, is_late });
        if self.habits.startup == Startup::Independent {
            self.habits.startup = Startup::WaitsInListen;
        }
        if odds(rng, 40) {
            self.platform.restart_keeps = Keeps::Kernel;
        }
        let death = Flaw::Crashes(rng.between(Duration::ZERO, time));
        let first = one_of(rng, [Event::Deploy, Event::BadDeploy(death), Event::Crash]);
        self.events.splice(0..0, [Event::Wait(seconds(rng, 1, 8)), first, Event::Settle]);
    }
}

impl Platform {
    fn draw(rng: &mut Rng) -> Self {
        use Listing::{All, OnceHealthy, WhileHealthy};
        use Provider::{CloudRun, Fly, Heroku, Railway, RenderFree, RenderPaid, Unknown};
        use Routing::{Checked, CheckedOnce, Unchecked};
        let providers = [
            (3, Railway),
            (3, RenderFree),
            (3, RenderPaid),
            (3, Fly),
            (3, CloudRun),
            (1, Heroku),
            (2, Unknown),
        ];
        let provider = weighted(rng, &providers).unwrap_or(Unknown);
        let has_network = provider.has_name() || provider == Unknown && odds(rng, 50);
        let checked = Checked(seconds(rng, 2, 15));
        let stops_first = provider == Heroku;
        Self {
            provider,
            size: if has_network && odds(rng, 25) { 2 + rng.below(2) } else { 1 },
            has_network,
            refuses: odds(rng, 60),
            reuses_addresses: odds(rng, 25),
            dns: Dns {
                listing: one_of(rng, [All, All, OnceHealthy, WhileHealthy]),
                add_lag: up_to(rng, [0, 2, 6]),
                drop_lag: up_to(rng, [1, 8, 15]),
                cache: up_to(rng, [0, 5, 5, 30]),
            },
            routing: match provider {
                Heroku => Unchecked,
                Railway | CloudRun => one_of(rng, [Unchecked, CheckedOnce, CheckedOnce]),
                _ => one_of(rng, [Unchecked, CheckedOnce, checked, checked]),
            },
            switch_time: if stops_first { Duration::ZERO } else { up_to(rng, [0, 2, 8]) },
            overlap: match provider {
                Heroku => Duration::ZERO,
                CloudRun => up_to(rng, [10, 180, 180]),
                RenderFree | Unknown => up_to(rng, [0, 10, 90]),
                _ => up_to(rng, [0, 5, 20]),
            },
            grace: Duration::from_secs(one_of(rng, [0, 3, 10, 30, 30])),
            restart_delay: up_to(rng, [0, 2, 12]),
            restart_keeps: one_of(
                rng,
                [Keeps::Nothing, Keeps::Nothing, Keeps::Address, Keeps::Machine],
            ),
            request_time: Duration::from_millis(one_of(rng, [10, 40, 150])),
        }
    }

    fn draw_event(&self, rng: &mut Rng) -> Event {
        // On an unknown host, no variable tells a preview from production.
        let has_preview = self.provider != Provider::Unknown && odds(rng, 70);
        let stranger = if has_preview { Purpose::Preview } else { Purpose::Laptop };
        let time = seconds(rng, 3, 30);
        let outage = Event::Outage {
            time: time * 3 / 2,
            spares_new: odds(rng, 60),
            is_silent: odds(rng, 30),
        };
        let events = [
            (12, Event::Deploy),
            (7, Event::BadDeploy(Flaw::Hangs { blocks: odds(rng, 50) })),
            (4, Event::BadDeploy(Flaw::Crashes(seconds(rng, 1, 20)))),
            (5, Event::BadDeploy(Flaw::WrongKey)),
            (if self.provider.keeps_revisions() { 16 } else { 3 }, Event::Rollback(time)),
            (14, Event::Crash),
            (7, Event::CrashOne(up_to(rng, [0, 20]))),
            (3, Event::Hang(time)),
            (3, Event::Pause(time)),
            (if self.has_network { 4 } else { 0 }, Event::Cut(time)),
            (12, outage),
            (4, Event::Revoke(up_to(rng, [3, 25]))),
            (6, Event::Sleep(time, odds(rng, 60).then_some(stranger))),
            (10, Event::Add(stranger)),
            (if self.provider.has_name() { 6 } else { 0 }, Event::Add(Purpose::Worker)),
            (3, Event::Lull(time)),
        ];
        weighted(rng, &events).unwrap_or(Event::Deploy)
    }
}
