//! The replicated feature level and shared settings.
//!
//! Applies `QUORATE.SET` and agreements. `consensus/requests/features` asks the members.
//! Invariants: the level never falls; the settings in effect pass [`Settings::check`].

use serde::{Deserialize, Serialize};

use super::edits::Item;
use super::{Keyspace, Limits};
use crate::command::cluster::{Agreement, Capacity, ClusterCommand};
use crate::command::settings::{Setting, Settings};
use crate::command::{Command, Error, Level, Reply};

/// The shared settings of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedSettings {
    /// What all nodes follow.
    pub(crate) in_effect: Settings,
    /// The last configuration that all members had. A value from a command lasts until its key changes here.
    pub(crate) configured: Settings,
    pub(crate) capacity: Capacity,
}

impl Keyspace {
    /// Makes the empty state with which the log of every cluster begins. The log raises its level.
    #[must_use]
    pub fn at_start_of_log(limits: Limits) -> Self {
        Self { level: Level::V0_2, ..Self::new(limits) }
    }

    /// The feature level, which decides what commands do and how a snapshot is written.
    #[must_use]
    pub const fn level(&self) -> Level {
        self.level
    }

    /// The shared settings, once the log has them.
    pub(crate) const fn shared(&self) -> Option<SharedSettings> {
        self.shared
    }

    /// The bits of the notification flags for all nodes, and the revision at which they were set.
    pub(crate) const fn notify_choice(&self) -> Option<(u16, u64)> {
        self.notify
    }

    /// Sets the limits for the entries before the log has settings.
    pub(crate) const fn set_first_limits(&mut self, limits: Limits) {
        if self.shared.is_none() {
            self.limits = limits;
        }
    }

    pub(super) fn put_shared(&mut self, shared: SharedSettings) {
        self.limits = Limits { value_max: shared.in_effect.get(Setting::ValueMax) };
        self.shared = Some(shared);
        self.sync_access_stats();
    }

    /// Raises the level, and takes over each value that has changed in the configuration of all members.
    pub(super) fn agree(&mut self, agreement: &Agreement) {
        let Agreement { level, configured, capacity } = *agreement;
        self.level = self.level.max(level);
        let merged = self.shared.map_or(configured, |before| {
            let changed = before.configured.differences(configured);
            before.in_effect.with(changed.map(|setting| (setting, configured.get(setting))))
        });
        // Values from commands give way if they do not fit the new configuration.
        if let Some(in_effect) = [merged, configured].into_iter().find(|it| it.check().is_ok()) {
            self.put_shared(SharedSettings { in_effect, configured, capacity });
        }
    }

    pub(super) fn cluster(&mut self, command: &ClusterCommand) -> Result<Reply, Error> {
        match command {
            ClusterCommand::Set(changes) => self.set_shared(changes).map(|()| Reply::Ok),
            ClusterCommand::Upgrade(_) => Ok(Reply::Integer(self.level.number().into())),
            ClusterCommand::Notify(flags) => {
                self.notify = Some((*flags, self.revision));
                Ok(Reply::Ok)
            }
            ClusterCommand::Users(change) => self.change_users(change),
            // It counts only as a request of its own.
            ClusterCommand::Guard { .. } => Err(Error::Syntax),
            ClusterCommand::Used(keys) => {
                self.merge_accesses(keys);
                Ok(Reply::Ok)
            }
        }
    }

    fn set_shared(&mut self, changes: &[(Setting, u64)]) -> Result<(), Error> {
        let refused = |text: String| Error::Text(format!("ERR {text}").into());
        let before = self.shared.ok_or(Error::text("ERR only a cluster has shared settings"))?;
        let in_effect = before.in_effect.with(changes.iter().copied());
        in_effect.check().map_err(|error| refused(error.to_string()))?;
        let (requested, max) = (in_effect.get(Setting::ValueMax), before.capacity.value_max);
        if requested > max.max(before.in_effect.get(Setting::ValueMax)) {
            return Err(refused(format!(
                "cluster.value_max of {requested} bytes exceeds the {max} bytes that the frames of all nodes carry; raise transport.frame_max on every node first"
            )));
        }
        self.put_shared(SharedSettings { in_effect, ..before });
        for (setting, _) in changes {
            self.edits.record_change(Item::Setting(*setting), false, self.revision);
        }
        Ok(())
    }

    /// The error for a command above the level. A node checks this earlier; a script or a bare keyspace may not have.
    pub(super) fn level_error(&self, command: &Command) -> Option<Error> {
        let (needed, level) = (command.level(), self.level);
        (needed > level).then(|| {
            let text = format!(
                "ERR this command needs feature level {needed}, and the cluster is at level {level}; run QUORATE.UPGRADE"
            );
            Error::Text(text.into())
        })
    }
}
