//! Lets the processes of a machine find their shared folder and its data while the cluster's secret
//! is rotated, although the folder's name is derived from the secret.
//!
//! The folder keeps the name `<cluster>.<tag>` of the secret that it was created with. An empty
//! file `tag.<tag>` in it links another secret to the folder. Invariant: links are created only by
//! a process that knows both secrets.

use std::cmp::Reverse;
use std::path::Path;
use std::time::Duration;

use quorate_base::ids::Label;
use quorate_base::ordered::ColdSort;
use quorate_base::time::timeouts;
use quorate_disk::locks::{Folder, LockGuard, Share};
use quorate_net::transport::Secret;
use tokio::time::{Instant, sleep};

use super::cluster_dir::ClusterDir;
use super::state_file::STATE_FILE;
use super::{Error, JOIN_TIMEOUT};
use crate::node::Node;

const LINK_PREFIX: &str = "tag.";
/// How often links are written again, so that they survive a cleaner of temporary files.
const REWRITE_INTERVAL: Duration = timeouts::UPKEEP_INTERVAL.saturating_mul(5);

impl ClusterDir {
    /// Returns the tags of all secrets that lead to this folder.
    pub(super) fn tags(&self) -> Vec<String> {
        let names = self.names().unwrap_or_default();
        let linked = names.iter().filter_map(|name| name.strip_prefix(LINK_PREFIX));
        self.first_tag().into_iter().chain(linked).map(str::to_owned).collect()
    }

    fn first_tag(&self) -> Option<&str> {
        self.path().extension()?.to_str()
    }

    /// Returns whether a saved state or a journal here is younger than `age_max`. Changes no file.
    pub(super) fn has_recent_state(&self, age_max: Duration) -> bool {
        self.age(STATE_FILE).is_ok_and(|age| age < age_max) && !self.has_marker()
            || !self.usable_journals(age_max).is_empty()
    }

    fn is_in_use(&self) -> bool {
        self.addresses().is_ok_and(|addresses| !addresses.is_empty())
    }
}

/// The folder selected for a fleet's secrets.
#[derive(Debug)]
pub(super) struct FleetFolder {
    pub(super) dir: ClusterDir,
    /// The tag files that link this process's secrets to `dir`.
    links: Vec<String>,
    /// Another folder of the cluster, with a recent state that no process uses.
    abandoned: Option<ClusterDir>,
}

impl FleetFolder {
    /// Opens the folder that one of the secrets leads to, or creates one.
    pub(super) async fn open(
        root: &Path,
        cluster: &Label,
        secret: &Secret,
        keep_state: Duration,
    ) -> Result<Self, Error> {
        let folder = Folder::open(root)?;
        let tags = secret.tags();
        let prefix = format!("{cluster}.");
        // Processes with the two secrets in different orders must not create two folders.
        let _lock =
            if tags.len() > 1 { Some(lock_cluster_name(&folder, cluster).await?) } else { None };
        let mut names = folder.names()?;
        names.retain(|name| name.starts_with(&prefix) && root.join(name).is_dir());
        names.cold_sort();
        let mut others: Vec<_> =
            names.iter().filter_map(|name| ClusterDir::open(root, name).ok()).collect();
        let link = |tag: &String| format!("{LINK_PREFIX}{tag}");
        // Several folders match if a process dropped the old secret too early. All else being
        // equal, the oldest is the fleet's.
        let matching = others.iter().filter(|it| it.tags().iter().any(|tag| tags.contains(tag)));
        let best = matching.max_by_key(|it| {
            let is_linked = tags.iter().any(|tag| it.path().join(link(tag)).exists());
            let created = it.path().metadata().and_then(|it| it.created()).ok();
            (it.is_in_use(), it.has_recent_state(keep_state), is_linked, Reverse(created))
        });
        let dir = match best {
            Some(dir) => dir.clone(),
            None => ClusterDir::open(root, &format!("{prefix}{}", secret.tag()))?,
        };
        others.retain(|other| other.path() != dir.path());
        for other in &others {
            tags.iter().try_for_each(|tag| other.remove(&link(tag)))?;
        }
        let links = tags.iter().filter(|tag| dir.first_tag() != Some(tag)).map(link).collect();
        let abandoned =
            others.into_iter().find(|it| it.has_recent_state(keep_state) && !it.is_in_use());
        let opened = Self { dir, links, abandoned };
        opened.write_links()?;
        Ok(opened)
    }

    fn write_links(&self) -> Result<(), Error> {
        Ok(self.links.iter().try_for_each(|link| Folder::open(self.dir.path())?.write(link, ""))?)
    }

    /// Reports any state left under another secret, and maintains the links until the node ends.
    pub(super) fn attach(self, node: &Node) {
        if let Some(other) = &self.abandoned {
            let text = format!(
                "{} has a recent state of this cluster under another secret, which this node does not use. To get it back, stop all processes and start them with both secrets: quorate://NEW,OLD@...",
                other.path().display()
            );
            tracing::error!("{text}");
            node.fleet().report_incident(text);
        }
        if self.links.is_empty() {
            return;
        }
        let node = node.clone();
        node.clone().spawn("secrets", async move {
            let mut has_ended = false;
            while !has_ended {
                has_ended = tokio::time::timeout(REWRITE_INTERVAL, node.ends()).await.is_ok();
                if let Err(error) = self.write_links() {
                    tracing::warn!(%error, "the next process may not find the state of this machine");
                }
            }
        });
    }
}

async fn lock_cluster_name(root: &Folder, cluster: &Label) -> Result<LockGuard, Error> {
    let started = Instant::now();
    while started.elapsed() < JOIN_TIMEOUT {
        if let Some(turn) = root.turn(&format!("{cluster}.turn"), Share::Alone)? {
            return Ok(turn);
        }
        sleep(timeouts::FAST_POLL_INTERVAL).await;
    }
    Err(Error::Late { folder: root.path().to_owned(), members: 1, waited: started.elapsed() })
}
