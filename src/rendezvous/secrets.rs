//! Finds a fleet's folder on this machine while its secret changes.
//!
//! The folder keeps the name `<cluster>.<tag>` of the secret that it was created with. An empty file
//! `tag.<tag>` in it adds another secret. Invariant: only a process that has two secrets links them.

use std::cmp::Reverse;
use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::place::MeetingPlace;
use super::saved::STATE;
use super::{Error, PATIENCE};
use crate::host::{Folder, Share, Turn};
use crate::ids::Label;
use crate::node::Node;
use crate::transport::Secret;

const LINK: &str = "tag.";
/// How often links are written again, so that they survive a cleaner of temporary files.
const RENEW: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(10);

impl MeetingPlace {
    /// Returns the tags of all secrets that lead to this folder.
    pub(super) fn tags(&self) -> Vec<String> {
        let names = self.names().unwrap_or_default();
        let linked = names.iter().filter_map(|name| name.strip_prefix(LINK));
        self.first_tag().into_iter().chain(linked).map(str::to_owned).collect()
    }

    fn first_tag(&self) -> Option<&str> {
        self.path().extension()?.to_str()
    }

    /// Returns whether a saved state or a journal here is younger than `age_max`. Changes no file.
    pub(super) fn has_young_state(&self, age_max: Duration) -> bool {
        self.age(STATE).is_ok_and(|age| age < age_max) && !self.has_marker()
            || !self.young_journals(age_max).is_empty()
    }

    fn is_in_use(&self) -> bool {
        self.addresses().is_ok_and(|addresses| !addresses.is_empty())
    }
}

/// The folder that a process uses, and what it found beside it.
#[derive(Debug)]
pub(super) struct FleetFolder {
    pub(super) place: MeetingPlace,
    /// The files that lead this process's secrets to `place`.
    links: Vec<String>,
    /// Another folder of the cluster, with a young state that no process uses.
    abandoned: Option<MeetingPlace>,
}

impl FleetFolder {
    /// Opens the folder that one of the secrets leads to, or creates one.
    pub(super) async fn open(
        outer: &Path,
        cluster: &Label,
        secret: &Secret,
        keep_state: Duration,
    ) -> Result<Self, Error> {
        let (folder, tags, prefix) = (Folder::open(outer)?, secret.tags(), format!("{cluster}."));
        // Processes with the two secrets in different orders must not create two folders.
        let _turn = if tags.len() > 1 { Some(take_turn(&folder, cluster).await?) } else { None };
        let mut names = folder.names()?;
        names.retain(|name| name.starts_with(&prefix) && outer.join(name).is_dir());
        names.sort();
        let mut others: Vec<_> =
            names.iter().filter_map(|name| MeetingPlace::open(outer, name).ok()).collect();
        let link = |tag: &String| format!("{LINK}{tag}");
        // Several match if a process has had the new secret alone too early. The older one is the fleet's.
        let matching = others.iter().filter(|it| it.tags().iter().any(|tag| tags.contains(tag)));
        let best = matching.max_by_key(|it| {
            let is_linked = tags.iter().any(|tag| it.path().join(link(tag)).exists());
            let created = it.path().metadata().and_then(|it| it.created()).ok();
            (it.is_in_use(), it.has_young_state(keep_state), is_linked, Reverse(created))
        });
        let place = match best {
            Some(place) => place.clone(),
            None => MeetingPlace::open(outer, &format!("{prefix}{}", secret.tag()))?,
        };
        others.retain(|other| other.path() != place.path());
        for other in &others {
            tags.iter().try_for_each(|tag| other.remove(&link(tag)))?;
        }
        let links = tags.iter().filter(|tag| place.first_tag() != Some(tag)).map(link).collect();
        let abandoned =
            others.into_iter().find(|it| it.has_young_state(keep_state) && !it.is_in_use());
        let opened = Self { place, links, abandoned };
        opened.write_links()?;
        Ok(opened)
    }

    fn write_links(&self) -> Result<(), Error> {
        Ok(self
            .links
            .iter()
            .try_for_each(|link| Folder::open(self.place.path())?.write(link, ""))?)
    }

    /// Reports a state of another secret, and keeps the links in place until the node ends.
    pub(super) fn attach(self, node: &Node) {
        if let Some(other) = &self.abandoned {
            let text = format!(
                "{} has a recent state of this cluster under another secret, which this node does not use. To get it back, stop all processes and start them with both secrets: quorate://NEW,OLD@...",
                other.path().display()
            );
            tracing::error!("{text}");
            node.show_problem(text);
        }
        if self.links.is_empty() {
            return;
        }
        let node = node.clone();
        tokio::spawn(async move {
            let mut has_ended = false;
            while !has_ended {
                has_ended = tokio::time::timeout(RENEW, node.ends()).await.is_ok();
                if let Err(error) = self.write_links() {
                    tracing::warn!(%error, "the next process may not find the state of this machine");
                }
            }
        });
    }
}

async fn take_turn(outer: &Folder, cluster: &Label) -> Result<Turn, Error> {
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        if let Some(turn) = outer.turn(&format!("{cluster}.turn"), Share::Alone)? {
            return Ok(turn);
        }
        sleep(POLL).await;
    }
    Err(Error::Late { folder: outer.path().to_owned(), members: 1, waited: began.elapsed() })
}
