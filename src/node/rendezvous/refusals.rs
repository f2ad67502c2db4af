//! Keeps a process from serving another cluster than the one that its user means, as when a setting
//! is missing on one machine.
//!
//! Each error says what was found, and which setting or command ends the refusal. Invariant: a
//! refusal changes no state.

use std::time::Duration;

use quorate_base::ids::Label;
use quorate_base::time::timeouts;
use quorate_base::variables;

use super::Error;
use super::cluster_dir::{ClusterDir, Scope};
use super::root::Root;
use crate::node::Node;

const ONE_MACHINE_VARIABLE: &str = "QUORATE_ONE_MACHINE";
/// Followed by a name, says that processes which call their cluster so have run in this fleet.
const NAME_NOTE: &str = "name.";

/// Returns `true` if the variable says that the cluster has only this machine.
pub(super) fn has_one_machine_variable() -> Result<bool, Error> {
    let text = variables::text(ONE_MACHINE_VARIABLE).unwrap_or_default().to_ascii_lowercase();
    match text.trim().trim_matches(['"', '\'']) {
        "true" | "1" => Ok(true),
        "false" | "0" | "" => Ok(false),
        _ => Err(Error::refusal(format!("{ONE_MACHINE_VARIABLE} must be true or false"))),
    }
}

/// Fails unless this machine already has the cluster `name`, which has no other machine.
pub(super) fn require_local_cluster(root: &Root, name: &Label) -> Result<(), Error> {
    let is_there = |dir: &ClusterDir| {
        dir.name() == name.as_str() && (dir.has_processes() || dir.has_records(Duration::MAX))
    };
    if root.cluster_dirs().iter().any(is_there) {
        return Ok(());
    }
    Err(Error::refusal(format!(
        "this process runs in production, and has no way to find the other machines of the cluster '{name}'. Set QUORATE_URL, or QUORATE_SECRET on a hosting platform. If there is only this machine, set {ONE_MACHINE_VARIABLE}=true or the option oneMachine"
    )))
}

/// Records that a process which calls its cluster `name` runs in the fleet of `dir`. A URL can give
/// the cluster another name, which the process would not know without it.
pub(super) fn note_name(dir: &ClusterDir, name: &Label) -> Result<(), Error> {
    let is_other = dir.cluster().as_ref() != Some(name);
    dir.set_note(&format!("{NAME_NOTE}{name}"), is_other.then_some(""))
}

impl ClusterDir {
    /// Returns `true` if the cluster has this name, or its processes were given it.
    pub(crate) fn is_called(&self, name: &Label) -> bool {
        self.cluster().as_ref() == Some(name) || self.note(&format!("{NAME_NOTE}{name}")).is_some()
    }
}

/// Fails if this machine belongs to a fleet of that name, for a process without a URL or a secret.
pub(super) fn refuse_beside_fleet(root: &Root, name: &Label) -> Result<(), Error> {
    let is_fleet = |dir: &&ClusterDir| {
        dir.scope() == Scope::Fleet
            && dir.is_called(name)
            && (dir.has_processes() || dir.has_records(Duration::MAX))
    };
    let dirs = root.cluster_dirs();
    let Some(fleet) = dirs.iter().find(is_fleet) else { return Ok(()) };
    let folder = fleet.path().display();
    let name = fleet.cluster().unwrap_or_else(|| name.clone());
    Err(Error::refusal(format!(
        "this machine has the state of a fleet for the cluster '{name}', but this process has neither QUORATE_URL nor a secret, and would serve a cluster of its own. Give it the fleet's settings, or another cluster name. If the machine has left that fleet, run `quorate reset {folder}`"
    )))
}

/// The states that a machine has of a fleet that seems new there, because its URL has lost the old
/// secret, or has lost or gained the cluster's name.
#[derive(Debug, Default)]
pub(super) struct OtherFleets {
    dirs: Vec<ClusterDir>,
    cluster: Option<Label>,
    keep_state: Duration,
}

impl OtherFleets {
    /// Fails if `own` is new, and nobody serves one of those states. `given_name` is the cluster's
    /// name unless a URL has one.
    pub(super) fn check(
        root: &Root,
        own: &ClusterDir,
        given_name: &Label,
        keep_state: Duration,
    ) -> Result<Self, Error> {
        if own.has_records(keep_state) {
            return Ok(Self::default());
        }
        let (cluster, tags) = (own.cluster(), own.tags());
        let is_renamed = |other: &ClusterDir| {
            other.tags().iter().any(|tag| tags.contains(tag))
                && other.is_called(given_name)
                && [&cluster, &other.cluster()].contains(&&Some(given_name.clone()))
        };
        let mut dirs = root.cluster_dirs();
        dirs.retain(|it| it.scope() == Scope::Fleet && it.name() != own.name());
        dirs.retain(|it| it.cluster() == cluster || is_renamed(it));
        let others = Self { dirs, cluster, keep_state };
        others.objection().map_or(Ok(others), |text| Err(Error::refusal(text)))
    }

    fn objection(&self) -> Option<String> {
        let is_served =
            |name: &str| self.dirs.iter().any(|it| it.name() == name && it.has_processes());
        let is_left = |it: &&ClusterDir| !is_served(it.name()) && it.has_records(self.keep_state);
        let other = self.dirs.iter().find(is_left)?;
        let cause = match other.cluster().filter(|it| Some(it) != self.cluster.as_ref()) {
            Some(name) => format!("under the name '{name}'. To keep it, put /{name} after the URL's hosts. If this is another fleet, give it another secret"),
            None => "under another secret. To keep it, start with both secrets, as in quorate://NEW,OLD@... If this is another fleet, give it another name".to_owned(),
        };
        let folder = other.path().display();
        Some(format!(
            "this machine has a state of this cluster {cause}, or delete that state with `quorate reset {folder}`"
        ))
    }

    /// Stops `node` if their processes end while it has no cluster. It was then their replacement,
    /// and has waited for their port.
    pub(super) fn watch(self, node: &Node) {
        if self.dirs.is_empty() {
            return;
        }
        let node = node.clone();
        node.clone().spawn_until_end("other fleets", async move {
            while !node.consensus().has_leader() {
                if let Some(text) = self.objection() {
                    return node.fail(&text);
                }
                tokio::time::sleep(timeouts::RETRY_INTERVAL).await;
            }
        });
    }
}
