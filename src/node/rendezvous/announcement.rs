//! Logs the line with which a node says which cluster it serves, and where the state is kept.
//!
//! The line has a target of its own, so that a filter can show it without the other information.

use std::path::{Path, PathBuf};

use quorate_base::variables;

use crate::node::Node;
use crate::node::config::Platform;

/// How many members the line names.
const MEMBERS_MAX: usize = 5;
const TEMPORARY: &str = "That is a temporary folder, which a reboot may empty, because this user has no home folder to write to. Set QUORATE_RENDEZVOUS to a permanent one";
const CONTAINER: &str = "That folder ends with this container, so a replacement of all containers at once loses every key. Mount a named volume there, or set QUORATE_STORE to a bucket";

/// Where a node keeps the state, apart from a data folder and a store.
#[derive(Debug)]
pub(super) enum Keeping {
    Nowhere,
    Journals { folder: PathBuf, is_temporary: bool },
}

/// Logs the line once `node` is ready.
pub(super) fn announce(node: &Node, keeping: Keeping) {
    let is_in_container = is_in_container();
    let announced = node.clone();
    node.spawn_until_end("announcement", async move {
        announced.ready().await;
        let line = describe(&announced, &keeping, is_in_container);
        tracing::info!(target: "quorate::start", "{line}");
    });
}

fn describe(node: &Node, keeping: &Keeping, is_in_container: bool) -> String {
    let keys = plural(node.consensus().sizes().iter().map(|it| it.keys).sum(), "key");
    let sessions = node.consensus().sessions().borrow().clone();
    let mut members: Vec<_> =
        sessions.values().take(MEMBERS_MAX).map(|it| it.placement.address.to_string()).collect();
    members.extend((sessions.len() > MEMBERS_MAX).then(|| "...".to_owned()));
    let members = format!("{} ({})", plural(sessions.len(), "member"), members.join(", "));
    let (folder, is_temporary) = match (&node.config().node.data_dir, keeping) {
        (Some(folder), _) => (Some(folder), false),
        (None, Keeping::Journals { folder, is_temporary }) => (Some(folder), *is_temporary),
        (None, Keeping::Nowhere) => (None, false),
    };
    let store = node.fleet().machine().and_then(|it| it.store().0);
    let place = match (folder, &store) {
        (Some(folder), Some(store)) => format!("in {} and in {store}", folder.display()),
        (Some(folder), None) => format!("in {}", folder.display()),
        (None, Some(store)) => format!("in {store}"),
        (None, None) => "only in memory".to_owned(),
    };
    let risk = match folder.filter(|_| store.is_none()) {
        Some(folder) if is_in_container && !is_on_volume(folder) => format!(". {CONTAINER}"),
        Some(_) if is_temporary => format!(". {TEMPORARY}"),
        Some(_) | None => String::new(),
    };
    let cluster = &node.config().cluster.id;
    format!("the cluster '{cluster}' has {members} and {keys}; the state is kept {place}{risk}")
}

fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn is_in_container() -> bool {
    ["/.dockerenv", "/run/.containerenv"].iter().any(|it| Path::new(it).exists())
        || ["KUBERNETES_SERVICE_HOST", "ECS_CONTAINER_METADATA_URI_V4"]
            .iter()
            .any(|it| variables::get(it).is_some())
        || Platform::detect().deploys.is_some()
}

/// Returns `true` if `folder` is on another file system than the container's own, which is not
/// in memory, an `emptyDir` of Kubernetes or an anonymous volume.
fn is_on_volume(folder: &Path) -> bool {
    let Ok(folder) = folder.canonicalize() else { return false };
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let above = mounts.lines().filter_map(|line| {
        let mount_point = line.split(' ').nth(4)?;
        folder.starts_with(mount_point).then_some((mount_point.len(), line))
    });
    above.max_by_key(|(length, _)| *length).is_some_and(|(length, line)| {
        let is_id = |part: &str| part.len() == 64 && part.bytes().all(|it| it.is_ascii_hexdigit());
        let is_anonymous = line
            .split("/volumes/")
            .filter_map(|it| it.split_once("/_data"))
            .any(|(name, _)| is_id(name));
        length > 1 && !is_anonymous && !line.contains(" - tmpfs ") && !line.contains("empty-dir")
    })
}
