//! Performs the events of a plan, as a platform and a developer would.
//!
//! A fault with a duration goes on in the background. Invariant: nobody repairs anything but a
//! release or a key.

use std::time::Duration;

use quorate_disk::object_store::Fault;

use super::containers::{Container, Rollout};
use super::plan::{Event, Flaw, Routing, seconds};
use super::provider::{Provider, Purpose};
use super::surroundings::{Outage, RETRY_TIME};
use super::world::World;
use crate::harness::failure::{Outcome, ensure};
use crate::sim::setup::odds;

/// How long after the last fault a good release must pass its health check.
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(60);
/// Bounds the waits that another check or the platform should end long before.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// How long a plan waits for old containers to end.
const DRAIN_TIME: Duration = Duration::from_secs(20);

impl World {
    /// Starts the service.
    pub(super) fn begin(&mut self) -> Outcome {
        self.live = self.roll_out(None, None);
        self.settle()?;
        if self.platform.size == 1 {
            self.players.calm_from = self.now;
        }
        Ok(())
    }

    pub(super) fn perform(&mut self, event: Event) -> Outcome {
        let now = self.now;
        match event {
            Event::Deploy => self.deploy(None)?,
            Event::BadDeploy(flaw) => self.deploy_flaw(flaw)?,
            Event::Rollback(time) => self.roll_back(time)?,
            Event::Crash => self.crash()?,
            Event::CrashOne(delay) => self.crash_at = Some(now + delay),
            Event::Hang(time) | Event::Pause(time) | Event::Cut(time) => self.impair(event, time),
            Event::Outage { time, spares_new, is_silent } => {
                let fault = if is_silent { Fault::Slow(WAIT_MAX * 10) } else { Fault::Down };
                let spares_from = if spares_new { self.created } else { usize::MAX };
                self.outages.push(Outage { fault, until: now + time, spares_from });
                self.faults_end = self.faults_end.max(now + time);
                if now < self.players.calm_from {
                    self.players.disturb(now + time);
                }
            }
            Event::Revoke(time) => {
                self.key += 1;
                self.wait(time)?;
                self.deploy(None)?;
            }
            Event::Sleep(time, other) => self.sleep(time, other)?,
            Event::Add(purpose) => {
                self.add(purpose);
                self.wait(Duration::from_secs(8))?;
            }
            Event::Lull(time) => {
                self.players.next_arrival = now + time;
                self.players.waiting_since = None;
            }
            Event::Wait(time) => self.wait(time)?,
            Event::Settle => self.settle()?,
        }
        Ok(())
    }

    /// Lets the last events take effect, and checks the reports.
    pub(super) fn finish(&mut self) -> Outcome {
        self.drain()?;
        self.settle()?;
        let has_split = !self.ledger.old_sides.is_empty();
        self.wait(Duration::from_secs(1) + if has_split { RETRY_TIME } else { Duration::ZERO })?;
        self.ledger.check_loss_reports()
    }

    fn settle(&mut self) -> Outcome {
        let start = self.now;
        let is_settled =
            |it: &Self| it.crash_at.is_none() && it.players.last_join > start.max(it.faults_end);
        let has_settled = self.wait_until(WAIT_MAX, is_settled)?;
        ensure(has_settled, || format!("the service has not settled since {start:?}"))
    }

    fn drain(&mut self) -> Outcome {
        let is_drained = |world: &Self| world.running().all(|it| it.rollout == world.live);
        self.wait_until(DRAIN_TIME, is_drained).map(drop)
    }

    /// Creates the containers of an earlier `release`, or of a new one.
    fn roll_out(&mut self, release: Option<usize>, flaw: Option<Flaw>) -> Rollout {
        let number = self.created;
        let rollout = Rollout { number, release: release.unwrap_or(number), key: self.key, flaw };
        for _ in 0..self.platform.size {
            let container = self.create(Purpose::Production, rollout, Duration::ZERO);
            self.insert(container);
        }
        rollout
    }

    fn passes(&self, rollout: Rollout) -> bool {
        self.platform.routing == Routing::Unchecked
            || self.of_rollout(rollout).all(|it| it.healthy_at.is_some())
    }

    fn set_signal(&mut self, rollout: Rollout, at: Option<Duration>) {
        let all = self.containers.values_mut();
        all.filter(|it| it.is_production() && it.rollout == rollout)
            .for_each(|it| it.signal_at = at);
    }

    fn switch_to(&mut self, rollout: Rollout) -> Outcome {
        self.wait(self.platform.switch_time)?;
        self.log(format_args!("the traffic goes to {rollout:?}"));
        self.set_signal(self.live, Some(self.now + self.platform.overlap));
        self.live = rollout;
        self.players.sound_since = self.now;
        Ok(())
    }

    fn deploy(&mut self, release: Option<usize>) -> Outcome {
        let start = self.now;
        let rollout = self.roll_out(release, None);
        let timeout = DEPLOY_TIMEOUT + self.habits.analysis.map_or(Duration::ZERO, |it| it.time);
        let is_late = |it: &Self| it.now > start.max(it.faults_end) + timeout;
        self.wait_until(WAIT_MAX, |it| it.passes(rollout) || is_late(it))?;
        ensure(self.passes(rollout), || format!("a good release is never ready: {rollout:?}"))?;
        self.switch_to(rollout)
    }

    fn deploy_flaw(&mut self, flaw: Flaw) -> Outcome {
        let rollout = self.roll_out(None, Some(flaw));
        let patience = seconds(&mut self.rng, 15, 30)
            + self.habits.analysis.map_or(Duration::ZERO, |it| it.time);
        if !self.wait_until(patience, |it| it.passes(rollout))? {
            // Platforms wait for minutes, so players must get in beside a release that stays up.
            if !matches!(flaw, Flaw::Crashes(_)) {
                self.settle()?;
            }
            self.log(format_args!("the platform gives up on {rollout:?}"));
            self.set_signal(rollout, Some(self.now));
            return Ok(());
        }
        self.switch_to(rollout)?;
        self.drain()?;
        self.wait(patience / 3)?;
        if odds(&mut self.rng, 50) {
            self.crash()?;
        }
        self.deploy(None)
    }

    fn roll_back(&mut self, time: Duration) -> Outcome {
        let before = self.live;
        let provider = self.platform.provider;
        self.deploy(None)?;
        self.wait(time)?;
        let stays = |it: &&Container| it.signal_at.is_some_and(|at| at > self.now);
        let is_running = self.of_rollout(before).filter(stays).count() == self.platform.size;
        // A router that follows health checks would send nobody to a container that stands by.
        let is_routable = !matches!(self.platform.routing, Routing::Checked(_));
        if provider.keeps_revisions() && is_running && is_routable {
            self.set_signal(before, None);
            return self.switch_to(before);
        }
        // Railway's rollback is a new deployment.
        self.deploy((provider != Provider::Railway).then_some(before.release))
    }

    fn crash(&mut self) -> Outcome {
        let all: Vec<_> = self.running().map(|it| it.host.number).collect();
        all.into_iter().try_for_each(|it| self.end(it))
    }

    /// Hangs, pauses or cuts off one container.
    fn impair(&mut self, event: Event, time: Duration) {
        let until = self.now + time;
        let Some(number) = self.pick_running() else { return };
        self.log(format_args!("it hits n{number}"));
        self.record_fault(time);
        let Some(container) = self.containers.get_mut(&number) else { return };
        if matches!(event, Event::Cut(_)) {
            container.cut_until = until;
        } else if let Some(game) = &mut container.game {
            game.blocked_until = game.blocked_until.max(until);
        }
        if matches!(event, Event::Pause(_)) {
            container.paused_until = until;
            container.host.pause(true);
            // To the others, this is a crash.
            self.ledger.allow_loss(self.now, Duration::ZERO);
        }
    }

    fn sleep(&mut self, time: Duration, other: Option<Purpose>) -> Outcome {
        for container in self.containers.values_mut().filter(|it| it.is_production()) {
            container.signal_at = Some(container.signal_at.unwrap_or(self.now).min(self.now));
        }
        self.wait_until(WAIT_MAX, |it| it.running().next().is_none())?;
        if let Some(purpose) = other {
            self.add(purpose);
        }
        self.wait(time)?;
        self.live = self.roll_out(Some(self.live.release), None);
        Ok(())
    }

    fn add(&mut self, purpose: Purpose) {
        let mut container = self.create(purpose, self.live, Duration::ZERO);
        if purpose != Purpose::Worker {
            container.signal_at = Some(self.now + seconds(&mut self.rng, 20, 120));
        }
        self.insert(container);
    }
}
