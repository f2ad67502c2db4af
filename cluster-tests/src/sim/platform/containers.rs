//! The life of a container: its creation, its one process, its health checks and its end.
//!
//! A restart makes a new container, so `n3` in a log is the fourth that the platform has created.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate::node::config::Url;
use quorate::node::hold_start;
use quorate::node::status::State;
use quorate::{Config, Node, rendezvous};
use quorate_base::variables::Variables;
use quorate_disk::locks::MemoryHost;
use quorate_disk::log::Survival;
use quorate_disk::object_store::Bucket;
use quorate_net::transport::Secret;

use super::game::Game;
use super::plan::{Flaw, Keeps, Routing, seconds};
use super::provider::{Provider, Purpose};
use super::surroundings::{Access, RETRY_TIME};
use super::world::World;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::sim::host::Host;
use crate::sim::node_log;

/// The containers that one deploy creates, and their replacements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rollout {
    pub(super) number: usize,
    /// The deployment that the platform's variables name.
    pub(super) release: usize,
    /// The generation of the bucket's key.
    pub(super) key: usize,
    pub(super) flaw: Option<Flaw>,
}

#[derive(Debug)]
pub(super) struct Container {
    pub(super) host: Host,
    pub(super) purpose: Purpose,
    pub(super) rollout: Rollout,
    pub(super) game: Option<Game>,
    pub(super) access: Access,
    pub(super) created_at: Duration,
    /// When it gets SIGTERM, once the platform no longer wants it.
    pub(super) signal_at: Option<Duration>,
    /// When it has last passed a health check.
    pub(super) healthy_at: Option<Duration>,
    pub(super) paused_until: Duration,
    pub(super) cut_until: Duration,
    starts_at: Duration,
    machine: usize,
    locks: MemoryHost,
}

impl Container {
    pub(super) fn is_production(&self) -> bool {
        self.purpose == Purpose::Production
    }

    pub(super) fn is_healthy(&self, now: Duration) -> bool {
        self.game.as_ref().is_some_and(|it| it.is_healthy(now))
    }
}

fn address(index: usize) -> SocketAddr {
    let byte = |number| u8::try_from(number).unwrap_or(u8::MAX);
    SocketAddr::from(([10, 0, byte(index / 200), byte(index % 200 + 1)], 7370))
}

impl World {
    /// Returns a container that exists after `delay`, and then takes a moment to start its node.
    pub(super) fn create(
        &mut self,
        purpose: Purpose,
        rollout: Rollout,
        delay: Duration,
    ) -> Container {
        let number = self.created;
        self.created += 1;
        let is_free = |it: &SocketAddr| self.containers.values().all(|c| c.host.address != *it);
        // A silent worker at a dead voter's address cannot be told from that voter behind a cut.
        let reuses = self.platform.reuses_addresses && purpose != Purpose::Worker;
        let reused = (0..number).map(address).find(is_free).filter(|_| reuses);
        Container {
            host: Host::new(number, reused.unwrap_or_else(|| address(number)), false),
            purpose,
            rollout,
            game: None,
            access: Access::new(self.bucket.handle()),
            created_at: self.now + delay,
            signal_at: None,
            healthy_at: None,
            paused_until: Duration::ZERO,
            cut_until: Duration::ZERO,
            starts_at: self.now + delay + seconds(&mut self.rng, 0, 3),
            machine: number,
            locks: MemoryHost::booted(self.rng.next()),
        }
    }

    pub(super) fn insert(&mut self, container: Container) {
        self.containers.insert(container.host.number, container);
    }

    /// Does what is due for a container.
    pub(super) fn supervise(&mut self, number: usize) -> Outcome {
        let now = self.now;
        let Some(container) = self.containers.get_mut(&number) else { return Ok(()) };
        let signal_at = container.signal_at.filter(|it| now >= *it);
        if let Some(reason) = container.host.failure() {
            return Err(Failure::new(format!("n{number} has stopped by itself: {reason}")));
        }
        container.host.pause(now < container.paused_until);
        let Some(game) = &mut container.game else {
            if signal_at.is_some() {
                self.containers.remove(&number);
            } else if now >= container.starts_at && container.purpose != Purpose::Worker {
                self.start(number)?;
            }
            return Ok(());
        };
        let age = now - container.starts_at;
        if container.host.has_left()
            || signal_at.is_some_and(|it| now >= it + self.platform.grace)
            || matches!(container.rollout.flaw, Some(Flaw::Crashes(after)) if age >= after)
        {
            return self.end(number);
        }
        if game.step(&container.host, signal_at.is_some(), now) {
            self.players.write(&container.host, false, now);
        }
        if now.subsec_millis().is_multiple_of(500) {
            self.probe(number)?;
        }
        Ok(())
    }

    fn folder(&self, container: &Container) -> PathBuf {
        self.root.join(format!("machine-{}", container.machine))
    }

    fn start(&mut self, number: usize) -> Outcome {
        let Some(mut container) = self.containers.remove(&number) else { return Ok(()) };
        let Container { purpose, rollout, machine, .. } = container;
        let address = container.host.address;
        self.log(format_args!("n{number} starts at {address}: {purpose:?}, {rollout:?}"));
        let secret = Secret::generate([7; 32]).to_text();
        let url = format!("quorate://{secret}@?store=s3://simulated").parse::<Url>();
        let url = url.map_err(|error| Failure::new(error.to_string()))?;
        let mut config = Config::default();
        config.node.resolver = Some(self.resolver(&container));
        config.node.listen = address;
        config.node.advertise = Some(address);
        config.node.host = Some(self.platform.provider.host_name(machine));
        let variables = self.platform.provider.variables(purpose, rollout.release, machine);
        let folder = self.folder(&container);
        fs::create_dir_all(&folder)?;
        let bucket = Some(Bucket::new(container.access.handle.clone()));
        let witnesses = self.invariants.witnesses();
        let rng_seed = self.rng.bytes();
        node_log::set_current_host(self.now, number);
        let is_held = self.habits.holds_node();
        let Container { host, locks, .. } = &mut container;
        host.start_with(&self.network, locks, self.now, rng_seed, &witnesses, async |parts| {
            let folder = folder.join("meet");
            let start = rendezvous::assemble_with_store(&folder, &url, config, parts, bucket);
            let start = Variables::new(variables).scope(start);
            match if is_held { hold_start(start).await } else { start.await } {
                Ok(node) => Ok((node, None)),
                Err(error) => Err(Failure::new(format!("n{number} does not start: {error}"))),
            }
        })?;
        container.game = Game::start(&container.host, self.habits, rollout.flaw, self.now);
        self.insert(container);
        Ok(())
    }

    /// Checks a container's health, and reads the problems that its node reports.
    fn probe(&mut self, number: usize) -> Outcome {
        let now = self.now;
        let Some(container) = self.containers.get_mut(&number) else { return Ok(()) };
        let Some((status, game)) = container.host.status().zip(container.game.as_mut()) else {
            return Ok(());
        };
        if status.node.state == State::Ready {
            game.ready_at = Some(now);
        }
        if game.is_healthy(now) {
            container.healthy_at = Some(now);
        }
        // Off the known platforms, a laptop cannot be told from a member that is cut off.
        let needs_advice = !container.is_production()
            && self.platform.provider != Provider::Unknown
            && container.signal_at.is_none_or(|it| now < it)
            && container.access.working_for(now) > RETRY_TIME;
        let has_advice = status.problems.iter().any(|it| it.contains("QUORATE_STORE_OWNER"));
        ensure(has_advice || !needs_advice, || {
            format!("a stranger gets no advice: n{number} has the problems {:?}", status.problems)
        })?;
        self.ledger.read_problems(number, &status);
        self.ledger.check_split_report(number, container.access.working_for(now))
    }

    /// Ends a container at once. The platform replaces one that it still wants.
    pub(super) fn end(&mut self, number: usize) -> Outcome {
        self.probe(number)?;
        let Some(mut old) = self.containers.remove(&number) else { return Ok(()) };
        let has_left = old.host.has_left();
        self.log(format_args!("n{number} {}", if has_left { "exits" } else { "is killed" }));
        if old.is_production() && !has_left {
            self.record_kill(&old);
        }
        // Without a health check, nothing keeps the last container that can reach the store. Its
        // last writes then stay in memory, as in an outage.
        if self.platform.routing == Routing::Unchecked
            && self.live.flaw == Some(Flaw::WrongKey)
            && let Some(signal_at) = old.signal_at.filter(|_| old.is_production() && has_left)
        {
            self.ledger.allow_loss(signal_at, self.now.saturating_sub(signal_at));
        }
        if let Some(id) = old.host.node().map(Node::id) {
            let folder = self.folder(&old);
            node_log::set_current_host(self.now, number);
            old.host.kill_beside(&folder, &self.network, Survival::Everything)?;
            old.locks.kill(id);
        }
        if old.signal_at.is_none() {
            let mut new = self.create(old.purpose, old.rollout, self.platform.restart_delay);
            if self.platform.restart_keeps != Keeps::Nothing {
                new.host.address = old.host.address;
            }
            if self.platform.restart_keeps == Keeps::Kernel {
                fs::remove_dir_all(self.folder(&old))?;
            }
            if matches!(self.platform.restart_keeps, Keeps::Kernel | Keeps::Machine) {
                new.machine = old.machine;
                new.locks = old.locks;
            }
            self.insert(new);
        }
        Ok(())
    }

    /// Returns `true` for a container of a later release that must not have disturbed anyone yet.
    pub(super) fn is_only_starting(&self, container: &Container) -> bool {
        self.habits.analysis.is_some()
            && container.rollout.number > self.live.number
            && container.game.as_ref().is_none_or(|it| self.now < it.booted_at)
    }

    fn record_kill(&mut self, killed: &Container) {
        if killed.game.as_ref().is_some_and(Game::has_joined) {
            self.ledger.allow_loss(self.now, Duration::ZERO);
        }
        if self.is_only_starting(killed) {
            return;
        }
        // One of several may only be cut off, so the fault lasts for as long as DNS lists it.
        let has_peers = self.platform.provider.has_name() && self.running().next().is_some();
        let dns = self.platform.dns;
        self.record_fault(if has_peers { dns.drop_lag + dns.cache } else { Duration::ZERO });
    }
}
