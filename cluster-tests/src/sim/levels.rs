//! Simulated upgrades: the first processes act as an older release and are replaced during faults.
//!
//! The feature level must not rise while an old process is a member.

use std::time::Duration;

use quorate::Config;
use quorate::node::status::{Role, Status};
use quorate_data::command::Level;
use quorate_disk::log::Survival;
use serde::{Deserialize, Serialize};

use super::fault::{Kind, Target};
use super::world::World;

/// Downtime of a machine while its process is replaced.
const RESTART_DELAY: Duration = Duration::from_millis(200);
/// Processes that start before this time act as the old release.
const OLD_RELEASE_UNTIL: Duration = Duration::from_secs(2);
/// The highest feature level of the old release.
const OLD_LEVEL: Level = Level::V0_5;

/// How the upgraded processes differ from the initial ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Upgrade {
    /// The newest feature level.
    Program,
    /// The newest feature level, plus shorter heartbeat and election times.
    ProgramAndTimes,
    /// The newest feature level, but the operator forgets the last old process. For scenarios.
    AllButOne,
}

impl World {
    /// Configures a starting process as the old or the new release.
    pub(super) fn choose_release(&self, number: usize, config: &mut Config) {
        let Some(upgrade) = self.setup.upgrade else { return };
        let cluster = &mut config.cluster;
        cluster.feature_level_wait = Duration::from_secs(1);
        if self.now < OLD_RELEASE_UNTIL {
            cluster.played_level = (number < self.setup.nodes).then_some(OLD_LEVEL);
        } else if upgrade == Upgrade::ProgramAndTimes && self.elections() > 0 {
            // The nodes that found a cluster must have the same timings.
            cluster.heartbeat_interval = cluster.heartbeat_interval * 4 / 5;
            cluster.election_timeout_min = cluster.election_timeout_min * 4 / 5;
            cluster.election_timeout_max = cluster.election_timeout_max * 4 / 5;
        }
    }

    fn old_processes(&self) -> Vec<usize> {
        let is_old = |number: &usize| {
            let node = self.hosts[*number].node();
            node.is_some_and(|node| node.config().cluster.played_level.is_some())
        };
        (0..self.hosts.len()).filter(is_old).collect()
    }

    /// Replaces the next old process, if all nodes serve.
    pub(super) fn upgrade_next(&mut self) {
        let forgotten = usize::from(self.setup.upgrade == Some(Upgrade::AllButOne));
        if self.now >= OLD_RELEASE_UNTIL
            && self.is_tick_of(Duration::from_millis(500))
            && let Some(number) = self.old_processes().get(forgotten)
            && self.all_ready()
        {
            self.inject(Kind::Leave, Target::Machine(*number), RESTART_DELAY);
        }
    }

    /// Reports a level that rose too early. Also replaces old processes, which the cluster now
    /// rejects.
    pub(super) fn check_levels(&mut self) {
        for number in self.old_processes() {
            let has_risen = |(_, status): &(usize, Status)| {
                status.raft.role == Role::Leader && status.cluster.level > OLD_LEVEL.number()
            };
            let Some((_, leader)) = self.statuses().into_iter().find(has_risen) else { return };
            let entry = leader.members.iter().find(|it| Some(it.id) == self.states[number].id);
            if entry.is_some_and(|member| member.role.is_some()) {
                self.report(format!("level: it rose while the old n{number} is a member"));
            }
            self.log(format!("n{number} is too old, and is replaced"));
            self.kill(number, Survival::Everything, self.now + RESTART_DELAY);
        }
    }
}
