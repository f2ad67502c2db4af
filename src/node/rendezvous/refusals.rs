//! Keeps a process from serving another cluster than the one that its user means, as when a setting
//! is missing on one machine.
//!
//! Each error says what was found, and which setting or command ends the refusal. Invariant: a
//! refusal changes no state.

use std::time::Duration;

use quorate_base::ids::Label;
use quorate_base::variables;

use super::Error;
use super::cluster_dir::{ClusterDir, Scope};
use super::root::Root;
use super::secrets::FleetFolder;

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
    Err(Error::refusal(format!(
        "this machine has the state of a fleet for the cluster '{name}', but this process has neither QUORATE_URL nor a secret, and would serve a cluster of its own. Give it the fleet's settings, or another cluster name. If the machine has left that fleet, run `quorate reset {folder}`"
    )))
}

/// Fails if the machine's only state of this cluster is under another secret.
pub(super) fn refuse_other_secret(folder: &FleetFolder, keep_state: Duration) -> Result<(), Error> {
    let is_new = !folder.seat.was_in_use && !folder.seat.dir.has_records(keep_state);
    let Some(other) = folder.abandoned.as_ref().filter(|_| is_new) else { return Ok(()) };
    let other = other.path().display();
    Err(Error::refusal(format!(
        "this machine has a state of this cluster under another secret. To keep it, start with both secrets, as in quorate://NEW,OLD@... If this is another fleet, give it another name, or delete that state with `quorate reset {other}`"
    )))
}
