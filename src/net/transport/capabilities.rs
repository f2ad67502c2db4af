//! A node's capabilities: its feature levels, and the settings that must match its peers'.
//!
//! `cluster` sets them. A refusal always names the values of both sides.

use serde::{Deserialize, Serialize};

/// The feature level at which every log begins. It keeps no settings in the log.
const FIRST_LEVEL: u16 = 2;

/// The versions and settings that a node announces on each link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capabilities {
    pub release: String,
    /// The highest feature level that the node supports.
    pub supported: u16,
    /// The feature level of the node's state.
    pub level: u16,
    /// The cluster's initial settings, as pairs of key and value.
    pub settings: Vec<(String, String)>,
    /// `false` while the node is in no cluster and can still adopt a cluster's settings.
    pub is_settled: bool,
    /// The address of the node's store, if it has one. It follows the other fields.
    #[serde(skip)]
    pub store: Option<String>,
}

impl Capabilities {
    /// Returns the capabilities of a transport that has not been given any.
    pub fn initial(settings: Vec<(String, String)>) -> Self {
        Self {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            supported: FIRST_LEVEL,
            level: FIRST_LEVEL,
            settings,
            is_settled: true,
            store: None,
        }
    }

    /// Returns a refusal reason if this node, called `name`, does not support `other`'s level.
    fn too_old(&self, name: &str, other: &Self) -> Option<String> {
        (self.supported < other.level).then(|| {
            format!(
                "node {name} is too old: it runs quorate {} and supports feature level {}, but the cluster is at level {} and runs quorate {}; upgrade that node",
                self.release, self.supported, other.level, other.release
            )
        })
    }

    /// Returns a refusal reason if the two nodes name different stores. They then belong to
    /// different fleets, even with the same secret, as a preview and production do.
    pub(super) fn store_conflict(&self, dialled: &Self) -> Option<String> {
        let (ours, theirs) = self.store.as_ref().zip(dialled.store.as_ref())?;
        (ours != theirs).then(|| {
            format!(
                "the dialling node has the store {}, and the dialled node {}. To move a fleet to another store, first deploy it without one",
                ours.escape_debug(),
                theirs.escape_debug()
            )
        })
    }

    /// Returns the reason why two nodes are incompatible, if any. Each is paired with its name.
    pub(super) fn conflict(dialling: (&str, &Self), dialled: (&str, &Self)) -> Option<String> {
        let (local_name, local) = dialling;
        let (other_name, other) = dialled;
        // At higher levels the settings are replicated through the log.
        let must_be_equal =
            local.is_settled && other.is_settled && local.level.min(other.level) <= FIRST_LEVEL;
        local
            .store_conflict(other)
            .or_else(|| local.too_old(local_name, other))
            .or_else(|| other.too_old(other_name, local))
            .or_else(|| must_be_equal.then(|| difference(&local.settings, &other.settings))?)
    }
}

/// Names the first setting that differs, with both values.
fn difference(dialling: &[(String, String)], dialled: &[(String, String)]) -> Option<String> {
    let value = |settings: &[(String, String)], key: &str| {
        let entry = settings.iter().find(|(k, _)| k == key);
        entry.map_or_else(|| "nothing".to_owned(), |(_, v)| format!("'{v}'"))
    };
    let mut keys = dialling.iter().chain(dialled).map(|(key, _)| key);
    keys.find(|key| value(dialling, key) != value(dialled, key)).map(|key| {
        format!(
            "cluster setting '{key}' is {} on the dialling node and {} on the dialled node",
            value(dialling, key),
            value(dialled, key)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caps(level: u16, supported: u16, timeout: &str) -> Capabilities {
        let settings = vec![("session_timeout".to_owned(), timeout.to_owned())];
        Capabilities {
            store: None,
            release: format!("0.{supported}.0"),
            supported,
            level,
            settings,
            is_settled: true,
        }
    }

    fn conflict(one: &Capabilities, other: &Capabilities) -> String {
        Capabilities::conflict(("a", one), ("b", other)).unwrap_or_default()
    }

    #[test]
    fn outdated_node_is_refused_with_both_versions_in_either_direction() {
        let old = caps(3, 3, "2s");
        let new = caps(4, 4, "2s");
        for (reason, name) in [(conflict(&old, &new), "node a"), (conflict(&new, &old), "node b")] {
            let words = [name, "0.3.0", "level 3", "0.4.0", "level 4"];
            assert!(words.iter().all(|word| reason.contains(word)), "{reason}");
        }
        assert_eq!(conflict(&old, &caps(3, 4, "2s")), "");
    }

    #[test]
    fn settings_must_be_equal_only_where_neither_node_can_follow_the_other() {
        let one = caps(2, 3, "2s");
        let other = caps(2, 3, "3s");
        assert!(conflict(&one, &other).contains("'session_timeout' is '2s'"));
        let lacking = Capabilities { settings: Vec::new(), ..other.clone() };
        assert!(conflict(&lacking, &one).contains("'session_timeout' is nothing"));
        assert_eq!(conflict(&Capabilities { is_settled: false, ..one }, &other), "");
        assert_eq!(conflict(&caps(3, 3, "2s"), &caps(3, 3, "3s")), "");
    }
}
