//! The replicated feature level and shared settings.
//!
//! Applies `QUORATE.SET` and agreements, the entries in which the leader records what all members
//! support and have configured. `raft/requests/features` asks the members. Invariants: the
//! level never falls; the settings in effect pass [`Settings::check`].

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::edits::Item;
use super::{Keyspace, Limits};
use crate::command::cluster::{Agreement, Capacity, ClusterCommand};
use crate::command::entry::Attachment;
use crate::command::settings::{Setting, Settings};
use crate::command::{Command, Error, Level, Reply};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedSettings {
    /// The settings that all nodes use.
    pub in_effect: Settings,
    /// The last configuration common to all members. A runtime override stays in effect until the
    /// configured value of that setting changes.
    pub configured: Settings,
    pub capacity: Capacity,
}

impl Keyspace {
    /// Creates the empty state at the start of every log. Later entries raise its feature level.
    #[must_use]
    pub fn at_start_of_log(limits: Limits) -> Self {
        Self { level: Level::V0_2, ..Self::new(limits) }
    }

    /// Returns the feature level, which determines command behaviour and the snapshot format.
    #[must_use]
    pub const fn level(&self) -> Level {
        self.level
    }

    /// Returns the shared settings, once the log has them.
    pub const fn shared(&self) -> Option<SharedSettings> {
        self.shared
    }

    /// Returns the cluster-wide notification flags and the revision at which they were set.
    pub const fn notify_choice(&self) -> Option<(u16, u64)> {
        self.notify
    }

    pub fn attachment(&self) -> Option<&Arc<Attachment>> {
        self.claims.attachment.as_ref()
    }

    /// Also raises the level of a new or restored state that begins with a store.
    pub fn set_attachment(&mut self, attachment: Option<Attachment>) {
        if attachment.is_some() {
            self.level = self.level.max(Level::V0_5);
        }
        Arc::make_mut(&mut self.claims).attachment = attachment.map(Arc::new);
    }

    /// Returns how far the epochs of claims run ahead of Unix time: an hour for each acquisition of
    /// the store. They then exceed the epochs that an acquisition has lost, even if the clocks
    /// differ.
    pub(super) fn epoch_lead(&self) -> Duration {
        Duration::from_secs(self.attachment().map_or(0, |it| it.acquisitions.saturating_mul(3_600)))
    }

    /// Sets the limits that apply until the log has settings.
    pub const fn set_first_limits(&mut self, limits: Limits) {
        if self.shared.is_none() {
            self.limits = limits;
        }
    }

    pub(super) fn put_shared(&mut self, shared: SharedSettings) {
        self.limits = Limits { value_max: shared.in_effect.get(Setting::ValueMax) };
        self.shared = Some(shared);
        self.sync_access_stats();
    }

    /// Raises the level and adopts each setting that changed in the configuration of all members.
    pub(super) fn agree(&mut self, agreement: &Agreement) {
        let Agreement { level, configured, capacity } = *agreement;
        self.level = self.level.max(level);
        let merged = self.shared.map_or(configured, |before| {
            let changed = before.configured.differences(configured);
            before.in_effect.with(changed.map(|setting| (setting, configured.get(setting))))
        });
        // Drop the values set by command if they conflict with the new configuration.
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
            // An ACL guard is valid only as a request of its own (`users.rs`), and a session change
            // only in an entry that the leader creates.
            ClusterCommand::Guard { .. } | ClusterCommand::Session(_) => Err(Error::Syntax),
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
        let requested = in_effect.get(Setting::ValueMax);
        let max = before.capacity.value_max;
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

    /// Returns an error if `command` needs a higher feature level. Nodes check this earlier, but
    /// scripts and direct callers may not.
    pub(super) fn level_error(&self, command: &Command) -> Option<Error> {
        let needed = command.level();
        let level = self.level;
        (needed > level).then(|| {
            let text = format!(
                "ERR this command needs feature level {needed}, and the cluster is at level {level}; run QUORATE.UPGRADE"
            );
            Error::Text(text.into())
        })
    }
}
