//! Keeps this node in step with the cluster-wide settings, and with the *feature level*: the
//! version of the formats and commands that all members have agreed to use.
//!
//! It passes each change on to the transport, the disk and the program's log. `requests/features`
//! makes the changes. Invariant: a node reports when its own configuration is not in effect.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_data::command::Level;
use quorate_data::command::settings::Settings;
use quorate_raft::replica::shared::Replica;

use super::Consensus;

impl Consensus {
    /// The feature level of this node's state.
    #[must_use]
    pub fn level(&self) -> Level {
        self.shared.replica.state.level()
    }

    /// The shared settings that this node follows.
    #[must_use]
    pub fn settings(&self) -> Settings {
        self.shared.replica.settings()
    }

    /// On the leader, returns the reason why the feature level is not being raised.
    pub fn level_outlook(&self) -> Option<String> {
        self.shared.requests.features.outlook()
    }

    /// Asks the members, and names those that forbid [`Level::MINIMUM`].
    pub fn obstacle_to_minimum_level(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(self.shared.requests.obstacle_to_minimum_level())
    }

    pub fn stuck_reason(&self) -> Option<String> {
        self.shared.replica.stuck_reason()
    }
}

/// Publishes and logs each change of the level or settings, until the node is dropped.
pub(super) async fn run(shared: Arc<Replica>) {
    let mut levels = shared.state.level.subscribe();
    let mut changes = shared.state.settings.subscribe();
    let mut level = shared.state.level();
    let mut settings = shared.local.configured;
    loop {
        shared.publish_settings();
        let current = (*levels.borrow_and_update(), changes.borrow_and_update().in_effect);
        if current.0 > Level::MINIMUM {
            shared.log.set_first_level(None);
        }
        if current.0 != level {
            tracing::info!(from = %level, to = %current.0, "the feature level has changed");
        }
        for setting in settings.differences(current.1) {
            let key = setting.key();
            let value = current.1.show(setting);
            if current.1.get(setting) == shared.local.configured.get(setting) {
                tracing::info!("{key} is {value} now, as in this node's configuration");
            } else {
                let local = shared.local.configured.show(setting);
                tracing::warn!(
                    "{key} is {value} in the cluster and {local} in this node's configuration; following the cluster until all nodes have one new value"
                );
            }
        }
        (level, settings) = current;
        // The senders live as long as the state.
        let _changed = tokio::select! {
            changed = levels.changed() => changed,
            changed = changes.changed() => changed,
        };
    }
}
