//! Applies and heals faults in a simulated cluster. `nemesis` and scenarios choose them.
//!
//! Faults stay within the cluster's guarantees: outside fleets, a majority of voters never loses
//! its data.

use std::time::Duration;

use quorate::node::status::Role;
use quorate_disk::log::{Disk, Survival};
use quorate_net::transport::Link;

use super::fault::{Kind, Target};
use super::setup::odds;
use super::world::World;
use crate::check::history::{FaultOutcome, Line, Nanos, ProcessEvent};

/// The ongoing effect of a fault.
#[derive(Clone, Debug)]
enum Effect {
    /// All traffic is dropped on these `(from, to)` links.
    Cuts(Vec<(usize, usize)>),
    /// These links are cut and restored at the given interval.
    Flaps(Vec<(usize, usize)>, Duration),
    /// These `(from, to)` links use degraded settings.
    Links(Vec<(usize, usize)>, Link),
    /// The processes on these hosts are paused.
    Paused(Vec<usize>),
    /// These hosts are paused together with their clocks, and receive nothing.
    Frozen(Vec<usize>),
    /// A host's wall clock is off by this many milliseconds, intermittently if a period is given.
    Skewed(usize, i64, Option<Duration>),
    /// The host's monotonic clock runs fast or slow.
    Rate(usize),
    /// The host's disk fails or is full.
    Disk(usize),
    /// Hosts that still await their turn in a rolling restart.
    Rolling(Vec<usize>),
    /// A temporary node runs on this host.
    Guest(usize),
    /// The fault has no ongoing effect.
    OneShot,
}

#[derive(Clone, Debug)]
pub(super) struct ActiveFault {
    kind: Kind,
    since: Nanos,
    until: Duration,
    text: String,
    effect: Effect,
}

impl World {
    /// Injects a fault for `length`. Returns `false` if it had to be skipped.
    pub fn inject(&mut self, kind: Kind, target: Target, length: Duration) -> bool {
        let targets = self.targets(target);
        let applied =
            if targets.is_empty() { None } else { self.try_apply(kind, target, &targets, length) };
        let since = self.ctx.stamp();
        let Some((text, effect)) = applied else {
            *self.skipped.entry(kind.to_string()).or_default() += 1;
            return false;
        };
        *self.installed.entry(kind.to_string()).or_default() += 1;
        self.log(format!("{kind}: {text}, for {length:?}"));
        self.ctx.record(Line::Fault {
            at: since,
            until: None,
            family: kind.to_string(),
            text: text.clone(),
            outcome: FaultOutcome::Installed,
        });
        self.active.push(ActiveFault { kind, since, until: self.now + length, text, effect });
        self.apply_network();
        true
    }

    pub(super) fn has_active_disk_fault(&self, number: usize) -> bool {
        let affects =
            |active: &ActiveFault| matches!(active.effect, Effect::Disk(host) if host == number);
        self.active.iter().any(affects)
    }

    /// Returns the links that are currently cut or flapping.
    pub(super) fn active_cuts(&self) -> Vec<(usize, usize)> {
        let cuts = self.active.iter().flat_map(|active| match &active.effect {
            Effect::Cuts(cuts) | Effect::Flaps(cuts, _) => &cuts[..],
            _ => &[],
        });
        cuts.copied().collect()
    }

    /// Returns the number of active faults.
    #[must_use]
    pub fn active_fault_count(&self) -> usize {
        self.active.len()
    }

    /// Heals all faults and moves pending restarts forward.
    pub fn heal_all(&mut self) {
        for active in std::mem::take(&mut self.active) {
            self.heal(active);
        }
        self.apply_network();
        for number in 0..self.hosts.len() {
            let soon = self.now + Duration::from_millis(self.rng.below(200) as u64);
            let state = &mut self.states[number];
            if state.start_at.is_some() {
                state.start_at = Some(soon);
            }
            self.hosts[number].pause(false);
            self.hosts[number].rate = 1000;
            self.hosts[number].set_skew(0);
        }
        self.log("all faults have ended");
    }

    /// Heals expired faults and advances the periodic ones.
    pub(super) fn tick_faults(&mut self) {
        let mut is_network_changed = false;
        for active in std::mem::take(&mut self.active) {
            let is_over = match &active.effect {
                Effect::Rolling(remaining) => remaining.is_empty() || self.now > active.until,
                _ => self.now >= active.until,
            };
            if is_over {
                self.heal(active);
                is_network_changed = true;
            } else {
                self.active.push(active);
            }
        }
        let flaps = |active: &ActiveFault| match &active.effect {
            Effect::Flaps(_, period) => Some(*period),
            _ => None,
        };
        let toggles = |period: Duration| self.now.as_millis().is_multiple_of(period.as_millis());
        is_network_changed |= self.active.iter().filter_map(flaps).any(toggles);
        if is_network_changed {
            self.apply_network();
        }
        self.tick_strobes();
        self.tick_rolling_restart();
    }

    fn tick_strobes(&self) {
        for active in &self.active {
            if let Effect::Skewed(number, offset_ms, Some(period)) = active.effect {
                let is_off = (self.now.as_millis() / period.as_millis()).is_multiple_of(2);
                self.hosts[number].set_skew(if is_off { offset_ms } else { 0 });
            }
        }
    }

    /// Restarts the next node of a rolling restart once all nodes are ready.
    fn tick_rolling_restart(&mut self) {
        let is_rolling = |active: &ActiveFault| matches!(active.effect, Effect::Rolling(_));
        let Some(index) = self.active.iter().position(is_rolling) else { return };
        if self.states.iter().any(|state| state.leaving_since.is_some()) || !self.all_ready() {
            return;
        }
        let Some(ActiveFault { effect: Effect::Rolling(remaining), .. }) =
            self.active.get_mut(index)
        else {
            return;
        };
        if let Some(next) = remaining.pop()
            && !self.leave(next, Duration::from_millis(300))
        {
            self.log(format!("n{next} is left out of the rolling restart"));
        }
    }

    /// Makes a node leave and restart after `pause`. Returns `false` if it cannot be spared.
    fn leave(&mut self, number: usize, pause: Duration) -> bool {
        let host = &self.hosts[number];
        let can_leave =
            host.is_alive() && !host.is_paused() && self.states[number].leaving_since.is_none();
        if !can_leave || !self.may_lose(&[number]) {
            return false;
        }
        self.begin_leave(number, pause);
        true
    }

    /// Makes several nodes leave at once, which is safe if others remain to take over.
    fn leave_together(&mut self, numbers: &[usize], pause: Duration) -> Option<(String, Effect)> {
        if !self.all_ready() || numbers.len() == self.states.len() {
            return None;
        }
        numbers.iter().for_each(|number| self.begin_leave(*number, pause));
        Some((host_names(numbers), Effect::OneShot))
    }

    pub(super) fn begin_leave(&mut self, number: usize, pause: Duration) {
        self.hosts[number].leave();
        self.record_process(number, ProcessEvent::Left);
        self.log(format!("n{number} leaves"));
        let state = &mut self.states[number];
        state.leaving_since = Some(self.now);
        state.start_at = state.should_run.then_some(self.now + pause);
    }

    fn heal(&mut self, active: ActiveFault) {
        let ActiveFault { kind, since, text, effect, .. } = active;
        match effect {
            Effect::Paused(numbers) | Effect::Frozen(numbers) => {
                for number in numbers {
                    if self.hosts[number].is_paused() {
                        self.hosts[number].pause(false);
                        self.record_process(number, ProcessEvent::Continued);
                    }
                }
            }
            Effect::Skewed(number, ..) => self.hosts[number].set_skew(0),
            Effect::Rate(number) => self.hosts[number].rate = 1000,
            Effect::Disk(number) => {
                if let Some(disk) = self.hosts[number].disk() {
                    disk.fail_syncs(false);
                    disk.set_capacity(u64::MAX);
                    disk.fail_after(u64::MAX);
                }
            }
            Effect::Guest(number) => {
                self.states[number].should_run = false;
                if !self.leave(number, Duration::ZERO) && self.may_lose(&[number]) {
                    self.kill(number, Survival::Everything, self.now);
                    self.states[number].id = None;
                }
                // A guest that cannot be spared stays in the cluster.
                self.states[number].should_run =
                    self.states[number].leaving_since.is_none() && self.hosts[number].is_alive();
            }
            Effect::Cuts(_) | Effect::Flaps(..) | Effect::Links(..) | Effect::Rolling(_) => {}
            Effect::OneShot => return,
        }
        self.log(format!("{kind} has ended: {text}"));
        let (outcome, until) = (FaultOutcome::Installed, Some(self.ctx.stamp()));
        let family = kind.to_string();
        self.ctx.record(Line::Fault { at: since, until, family, text, outcome });
    }

    /// Rebuilds the network state from the active faults.
    pub(super) fn apply_network(&self) {
        self.network.heal();
        self.network.reset_links();
        self.set_distances();
        let address = |number: usize| self.hosts[number].address;
        for active in &self.active {
            match &active.effect {
                Effect::Cuts(cuts) => {
                    cuts.iter().for_each(|(a, b)| self.network.cut(address(*a), address(*b)));
                }
                Effect::Flaps(cuts, period)
                    if (self.now.as_millis() / period.as_millis()).is_multiple_of(2) =>
                {
                    cuts.iter().for_each(|(a, b)| self.network.cut(address(*a), address(*b)));
                }
                Effect::Frozen(numbers) => {
                    numbers.iter().for_each(|number| self.network.isolate(address(*number)));
                }
                Effect::Links(pairs, link) => {
                    for (a, b) in pairs {
                        self.network.set_link(address(*a), address(*b), *link);
                    }
                }
                _ => {}
            }
        }
    }

    /// Resolves `target` to host numbers. Random choices consider only live processes.
    fn targets(&mut self, target: Target) -> Vec<usize> {
        let alive = |number: &usize| {
            self.hosts[*number].is_alive() && self.states[*number].leaving_since.is_none()
        };
        let alive: Vec<usize> = (0..self.hosts.len()).filter(alive).collect();
        let leader = self.leader().filter(|number| alive.contains(number));
        let with_role = |role: Role| -> Vec<usize> {
            let statuses = self.statuses().into_iter();
            let matching =
                statuses.filter(|(number, s)| s.raft.role == role && Some(*number) != leader);
            matching.map(|(number, _)| number).filter(|number| alive.contains(number)).collect()
        };
        let by_role = match target {
            Target::Leader => leader.map(|leader| vec![leader]),
            Target::Follower => Some(with_role(Role::Follower)).filter(|hosts| !hosts.is_empty()),
            Target::Observer => Some(with_role(Role::Observer)).filter(|hosts| !hosts.is_empty()),
            Target::Voters => return self.voters(),
            Target::Machine(number) => {
                return if number < self.hosts.len() { vec![number] } else { vec![] };
            }
            Target::One | Target::Minority | Target::Majority | Target::All => None,
        };
        let candidates = by_role.unwrap_or_else(|| alive.clone());
        let count = match target {
            Target::Leader
            | Target::Follower
            | Target::Observer
            | Target::One
            | Target::Machine(_)
            | Target::Voters => 1,
            Target::Minority => alive.len().saturating_sub(1) / 2,
            Target::Majority => alive.len() / 2 + 1,
            Target::All => alive.len(),
        };
        self.shuffled(candidates).into_iter().take(count.max(1)).collect()
    }

    /// Returns the hosts of the voters, according to the leader.
    fn voters(&self) -> Vec<usize> {
        let statuses = self.statuses();
        let leader = self.leader();
        let of_leader = statuses.iter().find(|(number, _)| Some(*number) == leader);
        let voters = of_leader.map_or(&[][..], |(_, status)| &status.voters);
        let votes = |number: &usize| self.states[*number].id.is_some_and(|id| voters.contains(&id));
        (0..self.states.len()).filter(votes).collect()
    }

    fn shuffled(&mut self, mut numbers: Vec<usize>) -> Vec<usize> {
        for index in (1..numbers.len()).rev() {
            numbers.swap(index, self.rng.below(index + 1));
        }
        numbers
    }

    fn try_apply(
        &mut self,
        kind: Kind,
        target: Target,
        targets: &[usize],
        length: Duration,
    ) -> Option<(String, Effect)> {
        let first = *targets.first()?;
        match kind {
            Kind::Isolate
            | Kind::Halves
            | Kind::MinorityThird
            | Kind::MajoritiesRing
            | Kind::Bridge
            | Kind::OneWay
            | Kind::Flapping => self.cut(kind, targets),
            Kind::Split => self.split(targets).and_then(|inside| self.cut(kind, &inside)),
            Kind::ScaleUp
            | Kind::ScaleDown
            | Kind::Crash
            | Kind::Reboot
            | Kind::Vanish
            | Kind::Replace => {
                let affected = self.scale(kind, targets, length);
                (!affected.is_empty()).then(|| (host_names(&affected), Effect::OneShot))
            }
            Kind::Loss
            | Kind::Delay
            | Kind::Duplication
            | Kind::Reordering
            | Kind::Corruption
            | Kind::LongOnesVanish => self.degrade_links(kind, targets),
            Kind::Pause => {
                let awake = |number: &&usize| !self.hosts[**number].is_paused();
                let numbers: Vec<usize> = targets.iter().filter(awake).copied().collect();
                for number in &numbers {
                    self.hosts[*number].pause(true);
                    self.record_process(*number, ProcessEvent::Paused);
                }
                (!numbers.is_empty()).then(|| (host_names(&numbers), Effect::Paused(numbers)))
            }
            Kind::Freeze => self.freeze(targets),
            Kind::Kill | Kind::PowerCut | Kind::Wipe | Kind::Move | Kind::Relocate => {
                self.end_processes(kind, targets, length)
            }
            Kind::SyncError | Kind::DiskError | Kind::DiskFull => {
                self.inject_disk_fault(kind, first)
            }
            Kind::BitFlip => self.flip_disk_bit(first, length),
            Kind::Skew | Kind::Strobe => self.skew(kind, first),
            Kind::Rate => {
                let rate = self.rng.pick(&[500, 800, 1_250, 1_500, 2_000]).unwrap_or(1_500);
                self.hosts[first].rate = rate;
                Some((format!("n{first} at {rate} thousandths"), Effect::Rate(first)))
            }
            Kind::Leave if target == Target::Voters => self.leave_together(targets, length),
            Kind::Leave => {
                self.leave(first, length).then(|| (host_names(&[first]), Effect::OneShot))
            }
            Kind::Rolling => {
                let is_rolling = |active: &ActiveFault| matches!(active.effect, Effect::Rolling(_));
                let all = (0..self.setup.nodes).collect();
                let order = self.shuffled(all);
                let is_free = !self.active.iter().any(is_rolling);
                is_free.then(|| (host_names(&order), Effect::Rolling(order)))
            }
            Kind::Join => self.add_guest(),
        }
    }

    fn add_guest(&mut self) -> Option<(String, Effect)> {
        let is_free = |it: &usize| !self.states[*it].should_run && !self.hosts[*it].is_alive();
        let guest = (0..self.hosts.len()).find(is_free)?;
        self.states[guest].should_run = true;
        self.states[guest].start_at = Some(self.now);
        if self.setup.is_durable {
            // Any data left on the disk belongs to a node that has left.
            self.wipe(guest);
        }
        Some((host_names(&[guest]), Effect::Guest(guest)))
    }

    /// Freezes the targets, except a leader that may hold a lease: leases assume a running clock.
    fn freeze(&mut self, targets: &[usize]) -> Option<(String, Effect)> {
        let may_freeze = |number: &usize| {
            let host = &self.hosts[*number];
            let is_free = |role| role != Role::Leader || !self.setup.has_leader_lease;
            !host.is_paused() && host.status().is_some_and(|status| is_free(status.raft.role))
        };
        let numbers: Vec<usize> = targets.iter().copied().filter(may_freeze).collect();
        for number in &numbers {
            self.hosts[*number].freeze();
            self.record_process(*number, ProcessEvent::Paused);
        }
        (!numbers.is_empty()).then(|| (host_names(&numbers), Effect::Frozen(numbers)))
    }

    fn cut(&mut self, kind: Kind, targets: &[usize]) -> Option<(String, Effect)> {
        let all: Vec<usize> = (0..self.hosts.len()).collect();
        let order = self.shuffled(all.clone());
        let (half, third) = (order.len() / 2, (order.len() / 3).max(1));
        let inside = match kind {
            Kind::Halves | Kind::Bridge => order.get(..half)?.to_vec(),
            Kind::MinorityThird => order.get(..third)?.to_vec(),
            _ => targets.to_vec(),
        };
        let middle = order.last().copied().filter(|_| kind == Kind::Bridge);
        let is_outgoing = odds(&mut self.rng, 50);
        let position = |number: usize| order.iter().position(|n| *n == number).unwrap_or(0);
        let is_cut = |from: usize, to: usize| match kind {
            Kind::MajoritiesRing => {
                let distance = position(from).abs_diff(position(to));
                distance.min(order.len() - distance) > order.len() / 4
            }
            Kind::OneWay => {
                inside.contains(if is_outgoing { &from } else { &to })
                    && !inside.contains(if is_outgoing { &to } else { &from })
            }
            _ => {
                inside.contains(&from) != inside.contains(&to)
                    && Some(from) != middle
                    && Some(to) != middle
            }
        };
        let pairs = all.iter().flat_map(|from| all.iter().map(move |to| (*from, *to)));
        let cuts: Vec<_> = pairs.filter(|(from, to)| from != to && is_cut(*from, *to)).collect();
        if cuts.is_empty() {
            return None;
        }
        let direction = if is_outgoing { "out of" } else { "in to" };
        let text = match kind {
            Kind::OneWay => format!("{direction} {}", host_names(&inside)),
            Kind::MajoritiesRing => format!("in the order {}", host_names(&order)),
            _ => format!("{} apart", host_names(&inside)),
        };
        if kind == Kind::Flapping {
            let period = self.rng.pick(&[50, 200, 700, 1_500]).unwrap_or(200);
            return Some((text, Effect::Flaps(cuts, Duration::from_millis(period))));
        }
        Some((text, Effect::Cuts(cuts)))
    }

    fn degrade_links(&mut self, kind: Kind, targets: &[usize]) -> Option<(String, Effect)> {
        let mut link = self.setup.wire.link();
        let millis = Duration::from_millis;
        match kind {
            Kind::Loss => link.loss = self.rng.pick(&[0.02, 0.1, 0.2, 0.5])?,
            Kind::Delay => {
                link.delay = millis(self.rng.pick(&[10, 50, 150, 400])?);
                link.jitter = millis(self.rng.pick(&[0, 20, 100])?);
            }
            Kind::Duplication => link.duplication = self.rng.pick(&[0.05, 0.3, 1.0])?,
            Kind::Reordering => link.jitter = millis(self.rng.pick(&[10, 40, 100])?),
            Kind::Corruption => link.corruption = self.rng.pick(&[0.01, 0.1, 0.3])?,
            _ => link.size_max = self.rng.pick(&[600, 1_200, 1_300])?,
        }
        let is_everywhere = odds(&mut self.rng, 40);
        let is_both_ways = odds(&mut self.rng, 60);
        let all = 0..self.hosts.len();
        let pairs = all.clone().flat_map(|from| all.clone().map(move |to| (from, to)));
        let is_affected = |(from, to): &(usize, usize)| {
            from != to
                && (is_everywhere || targets.contains(from) || is_both_ways && targets.contains(to))
        };
        let pairs: Vec<_> = pairs.filter(is_affected).collect();
        let detail = match kind {
            Kind::Loss => format!("{} of 1", link.loss),
            Kind::Delay | Kind::Reordering => {
                format!("{:?} to {:?}", link.delay, link.delay + link.jitter)
            }
            Kind::Duplication => format!("{} of 1", link.duplication),
            Kind::Corruption => format!("{} of 1", link.corruption),
            _ => format!("longer than {} bytes", link.size_max),
        };
        let scope = match (is_everywhere, is_both_ways) {
            (true, _) => "everywhere".to_owned(),
            (false, true) => format!("from and to {}", host_names(targets)),
            (false, false) => format!("from {}", host_names(targets)),
        };
        Some((format!("{detail} {scope}"), Effect::Links(pairs, link)))
    }

    fn end_processes(
        &mut self,
        kind: Kind,
        targets: &[usize],
        length: Duration,
    ) -> Option<(String, Effect)> {
        let is_kept = |it: &usize| {
            kind != Kind::Wipe && (self.setup.has_disk(*it) || self.setup.has_journals)
        };
        let mut chosen: Vec<usize> = Vec::new();
        for number in targets {
            chosen.push(*number);
            let lost: Vec<_> = chosen.iter().copied().filter(|it| !is_kept(it)).collect();
            if !is_kept(number) && !self.may_lose(&lost) {
                chosen.pop();
            }
        }
        for number in &chosen {
            let survival = match kind {
                Kind::PowerCut => match self.rng.below(4) {
                    0 => Survival::Nothing,
                    1 => Survival::Prefix(self.rng.below(4_096) as u64),
                    _ => Survival::Sectors(self.rng.next()),
                },
                _ => Survival::Everything,
            };
            // Stagger the restarts.
            let jitter = Duration::from_millis(self.rng.below(300) as u64);
            self.kill(*number, survival, self.now + length + jitter);
            if kind == Kind::Wipe {
                self.wipe(*number);
            }
            if matches!(kind, Kind::Move | Kind::Relocate) {
                self.states[*number].moves += 1;
            }
            if kind == Kind::Relocate {
                self.relocate(*number);
            }
        }
        (!chosen.is_empty()).then(|| (host_names(&chosen), Effect::OneShot))
    }

    fn skew(&mut self, kind: Kind, number: usize) -> Option<(String, Effect)> {
        let offset_ms = self.rng.pick(&[50, 500, 5_000, 288_000, 86_400_000])?;
        let offset_ms = if odds(&mut self.rng, 50) { offset_ms } else { -offset_ms };
        let period = Duration::from_millis(10 * (1 + self.rng.below(20) as u64));
        self.hosts[number].set_skew(offset_ms);
        let period = (kind == Kind::Strobe).then_some(period);
        Some((format!("n{number} by {offset_ms} ms"), Effect::Skewed(number, offset_ms, period)))
    }

    fn inject_disk_fault(&mut self, kind: Kind, number: usize) -> Option<(String, Effect)> {
        let remaining = self.rng.below(60) as u64;
        let disk = self.hosts[number].disk()?;
        match kind {
            Kind::SyncError => disk.fail_syncs(true),
            Kind::DiskError => disk.fail_after(remaining),
            _ => disk.set_capacity(remaining * 1024),
        }
        self.states[number].has_disk_fault = true;
        Some((host_names(&[number]), Effect::Disk(number)))
    }

    fn flip_disk_bit(&mut self, number: usize, length: Duration) -> Option<(String, Effect)> {
        if !self.setup.has_disk(number) || !self.may_lose(&[number]) {
            return None;
        }
        self.kill(number, Survival::Everything, self.now + length);
        let disk = self.hosts[number].disk()?.clone();
        let name = self
            .rng
            .pick(&disk.list().ok()?.iter().map(String::as_str).collect::<Vec<_>>())?
            .to_owned();
        let size = disk.contents(&name)?.len();
        let (offset, bit) = (self.rng.below(size), self.rng.below(8));
        let is_flipped = disk.flip_bit(&name, offset as u64, u8::try_from(bit).unwrap_or(0));
        self.states[number].is_corrupted = true;
        let text = format!("n{number}, bit {bit} of byte {offset} of {name}");
        is_flipped.then_some((text, Effect::OneShot))
    }
}

fn host_names(numbers: &[usize]) -> String {
    let names: Vec<String> = numbers.iter().map(|number| format!("n{number}")).collect();
    names.join(" ")
}
