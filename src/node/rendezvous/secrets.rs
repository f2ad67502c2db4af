//! Lets the processes of a machine find their shared folder and its data while the cluster's secret
//! is rotated, although the folder's name is derived from the secret.
//!
//! The folder keeps the name `<cluster>.<tag>` of the secret that it was created with. An empty
//! file `tag.<tag>` in it links another secret to the folder. Invariant: links are created only by
//! a process that knows both secrets.

use std::cmp::Reverse;
use std::time::Duration;

use quorate_base::ids::Label;
use quorate_base::time::timeouts;
use quorate_disk::locks::{Folder, Share};

use super::Error;
use super::cluster_dir::{ClusterDir, Scope};
use super::refusals::OtherFleets;
use super::root::Root;
use super::seat::{self, Seat};
use crate::node::Node;

const LINK_PREFIX: &str = "tag.";
/// How often links are written again, so that they survive a cleaner of temporary files.
const REWRITE_INTERVAL: Duration = timeouts::UPKEEP_INTERVAL.saturating_mul(5);

impl ClusterDir {
    /// Returns the tags of all secrets that lead to this folder.
    pub(crate) fn tags(&self) -> Vec<String> {
        let names = self.names().unwrap_or_default();
        let linked = names.iter().filter_map(|name| name.strip_prefix(LINK_PREFIX));
        self.first_tag().into_iter().chain(linked).map(str::to_owned).collect()
    }

    fn first_tag(&self) -> Option<&str> {
        self.path().extension()?.to_str()
    }
}

/// The folder selected for a fleet's secrets.
#[derive(Debug)]
pub(super) struct FleetFolder {
    pub(super) seat: Seat,
    /// The tag files that link this process's secrets to the folder.
    links: Vec<String>,
    pub(super) other_fleets: OtherFleets,
}

impl FleetFolder {
    /// Opens the folder that one of `tags` leads to, or creates one for the first.
    pub(super) async fn open(
        root: &Root,
        cluster: &Label,
        tags: &[String],
        keep_state: Duration,
    ) -> Result<Self, Error> {
        let folder = Folder::open(root.path())?;
        // Processes with the two secrets in different orders must not create two folders.
        let _lock = match tags {
            [_] => None,
            _ => Some(seat::lock(&folder, &format!("{cluster}.turn"), Share::Alone).await?),
        };
        let mut others = root.cluster_dirs();
        others.retain(|it| it.scope() == Scope::Fleet && it.cluster().as_ref() == Some(cluster));
        let link = |tag: &String| format!("{LINK_PREFIX}{tag}");
        // Several folders match if a process dropped the old secret too early. All else being
        // equal, the oldest is the fleet's.
        let matching = others.iter().filter(|it| it.tags().iter().any(|tag| tags.contains(tag)));
        let best = matching.max_by_key(|it| {
            let is_linked = tags.iter().any(|tag| it.path().join(link(tag)).exists());
            let created = it.path().metadata().and_then(|it| it.created()).ok();
            (it.has_processes(), it.has_state(keep_state), is_linked, Reverse(created))
        });
        let name = best.map_or_else(|| format!("{cluster}.{}", tags[0]), |it| it.name().to_owned());
        let mut seat = Seat::take(root, &name).await?;
        seat.admit_others();
        others.retain(|other| other.name() != name);
        for other in &others {
            tags.iter().try_for_each(|tag| other.folder().remove(&link(tag)))?;
        }
        let links = tags.iter().filter(|tag| seat.dir.first_tag() != Some(tag)).map(link);
        let links: Vec<_> = links.collect();
        write_links(&seat.dir, &links)?;
        Ok(Self { seat, links, other_fleets: OtherFleets::default() })
    }

    /// Keeps the seat and maintains the links until the node ends.
    pub(super) fn keep_for(self, node: &Node) {
        let Self { seat, links, other_fleets } = self;
        other_fleets.watch(node);
        let dir = seat.dir.clone();
        seat.keep_for(node);
        if links.is_empty() {
            return;
        }
        let node = node.clone();
        node.clone().spawn("secrets", async move {
            let mut has_ended = false;
            while !has_ended {
                has_ended = tokio::time::timeout(REWRITE_INTERVAL, node.ends()).await.is_ok();
                if let Err(error) = write_links(&dir, &links) {
                    tracing::warn!(%error, "the next process may not find the state of this machine");
                }
            }
        });
    }
}

fn write_links(dir: &ClusterDir, links: &[String]) -> Result<(), Error> {
    for path in [dir.path(), dir.meeting_path()] {
        links.iter().try_for_each(|link| Folder::open(path)?.write(link, ""))?;
    }
    Ok(())
}
