//! `quorate reset`: deletes the journals that a stopped cluster has on this machine.
//!
//! Invariants: it never guesses between several states, and no process can start from one while it
//! is deleted.

use std::time::Duration;

use super::arguments::Reset;
use super::target::Environment;
use super::{Failure, confirm, runtime};
use crate::node::config::Url;
use crate::node::rendezvous::ClusterDir;

pub(super) fn reset(arguments: &Reset, environment: &Environment) -> Result<String, Failure> {
    let chosen = choose(arguments, environment)?;
    if chosen.is_empty() {
        let root = environment.root.path().display();
        return Ok(format!("There is no such state in {root}, so nothing was deleted.\n"));
    }
    let runtime = runtime()?;
    let reserve = || {
        let reserve = |dir: &ClusterDir| {
            let guard = runtime.block_on(dir.reserve()).map_err(|it| Failure::of_meeting(&it))?;
            guard.ok_or_else(|| {
                let folder = dir.path().display();
                Failure::Fatal(format!("the cluster in {folder} is running; stop it first"))
            })
        };
        chosen.iter().map(reserve).collect::<Result<Vec<_>, _>>()
    };
    // The user may take long to answer, and must not hold up a start meanwhile.
    drop(reserve()?);
    let folders = list(&chosen);
    if !arguments.yes {
        confirm(&format!("Delete every key in {folders}?"))?;
    }
    let _guards = reserve()?;
    for dir in &chosen {
        runtime.block_on(dir.reset()).map_err(|error| Failure::of_meeting(&error))?;
    }
    Ok(format!("Deleted the state in {folders}. Other machines and a store keep their copies.\n"))
}

/// Returns the folders that the arguments mean, and that have anything to delete.
fn choose(arguments: &Reset, environment: &Environment) -> Result<Vec<ClusterDir>, Failure> {
    let folder = arguments.folder.as_deref();
    let name = arguments.cluster.clone().or_else(|| folder?.to_str()?.parse().ok());
    let mut dirs = match folder.filter(|_| name.is_none()) {
        Some(folder) => vec![ClusterDir::existing(folder).map_err(|it| Failure::of_meeting(&it))?],
        None => environment.root.cluster_dirs(),
    };
    dirs.retain(|dir| dir.has_records(Duration::MAX));
    dirs.retain(|dir| name.as_ref().is_none_or(|name| dir.is_called(name)));
    let is_named = folder.is_some() || name.is_some();
    if let Some(url) = arguments.url.as_ref().or(environment.url.as_ref().filter(|_| !is_named)) {
        let url = url.parse::<Url>().map_err(|error| Failure::Usage(error.to_string()))?;
        let tags = url.secret.tags();
        dirs.retain(|dir| dir.tags().iter().any(|tag| tags.contains(tag)));
        dirs.retain(|dir| url.cluster.is_none() || dir.cluster() == url.cluster);
    }
    if dirs.iter().any(|dir| dir.name() != dirs[0].name()) {
        let folders = list(&dirs);
        return Err(Failure::Usage(format!("name one of this machine's states: {folders}")));
    }
    Ok(dirs)
}

fn list(dirs: &[ClusterDir]) -> String {
    dirs.iter().map(|dir| dir.path().display().to_string()).collect::<Vec<_>>().join(", ")
}
