//! The folder in which the processes of one cluster meet: the names and formats of its files.
//!
//! Invariant: a member is listed only after it has joined, and only while its process is alive.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::TryRng;

use super::Error;
use crate::host::{Folder, Place, Share, Turn};
use crate::ids::NodeId;
use crate::transport::Secret;

const SECRET: &str = "secret";
const TURN: &str = "turn";
const ENTRY_LOCK: &str = "door";
const WAITED: &str = "waited";
const ENDING: &str = ".member";
const STARTED: &str = ".address";
const FIRST_LINE: &str = "quorate 1";

/// The folder of one cluster.
#[derive(Clone, Debug)]
pub(super) struct MeetingPlace(Folder);

/// What stands in the file of a member that leaves.
const LEAVES: &str = "leaves";

/// A member as the others see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Member {
    /// Where it is reached.
    pub(super) address: SocketAddr,
    /// It is about to go, and counts on others to stay.
    pub(super) leaves: bool,
}

/// The living members.
pub(super) type Members = BTreeMap<NodeId, Member>;

impl MeetingPlace {
    /// Opens the folder of the cluster `name` within `outer`, and makes both if they are not there.
    pub(super) fn open(outer: &Path, name: &str) -> Result<Self, Error> {
        let outer = Folder::open(outer)?;
        Ok(Self(Folder::open(&outer.path().join(name))?))
    }

    /// Creates the folder again, if it was removed.
    pub(super) fn repair(&self) -> Result<(), Error> {
        if !self.path().exists() {
            self.path().parent().map(Folder::open).transpose()?;
            Folder::open(self.path())?;
        }
        Ok(())
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Where a node of this place with this lock folder shows that it lives.
    pub(super) fn locks(&self, folder: Option<&PathBuf>) -> Place {
        folder.map_or_else(|| self.0.place(), |folder| Place::Folder(folder.clone()))
    }

    /// Takes the turn, if it is free now.
    pub(super) fn turn(&self, share: Share) -> Result<Option<Turn>, Error> {
        Ok(self.0.turn(TURN, share)?)
    }

    /// Takes the entry lock if it is free. Only its holder may join or leave.
    pub(super) fn entry_lock(&self) -> Result<Option<Turn>, Error> {
        Ok(self.0.turn(ENTRY_LOCK, Share::Alone)?)
    }

    /// The secret, if one was made.
    pub(super) fn secret(&self) -> Result<Option<Secret>, Error> {
        let text = self.0.read(SECRET)?;
        Ok(text.map(|text| Secret::from_text(&text)).transpose()?)
    }

    /// The secret, which is made if there is none. For one process at a time.
    pub(super) fn secret_or_new(&self) -> Result<Secret, Error> {
        if let Some(secret) = self.secret()? {
            return Ok(secret);
        }
        let mut random = [0; 32];
        let filled = rand::rngs::SysRng.try_fill_bytes(&mut random);
        filled.map_err(|error| Error::Random(error.to_string()))?;
        let secret = Secret::generate(random);
        self.write_secret(&secret)?;
        Ok(secret)
    }

    fn write_secret(&self, secret: &Secret) -> Result<(), Error> {
        Ok(self.0.write(SECRET, &format!("{}\n", secret.to_text()))?)
    }

    /// Writes this member's file and the secret, so that no sweeper of temporary files takes them
    /// for old.
    pub(super) fn show(
        &self,
        node: NodeId,
        address: SocketAddr,
        secret: Option<&Secret>,
    ) -> Result<(), Error> {
        self.0.write(&file_name(node), &format!("{FIRST_LINE}\naddress {address}\n"))?;
        secret.map_or(Ok(()), |secret| self.write_secret(secret))
    }

    /// Tells the others that a member leaves. It stays on the list until it has nothing more that they may need.
    pub(super) fn show_leaving(&self, node: NodeId, address: SocketAddr) -> Result<(), Error> {
        let text = format!("{FIRST_LINE}\naddress {address}\n{LEAVES}\n");
        Ok(self.0.write(&file_name(node), &text)?)
    }

    /// Tells whether this member's file is there still, and the secret if it is the one of this place.
    pub(super) fn is_shown(&self, node: NodeId, has_secret: bool) -> Result<bool, Error> {
        let is_member_there = self.0.read(&file_name(node))?.is_some();
        Ok(is_member_there && (!has_secret || self.0.read(SECRET)?.is_some()))
    }

    /// Takes a member off the list.
    pub(super) fn withdraw(&self, node: NodeId) -> Result<(), Error> {
        Ok(self.0.remove(&file_name(node))?)
    }

    /// Returns how long earlier processes have waited for a newer copy, if they did so within `age_max`.
    pub(super) fn waited(&self, age_max: Duration) -> Option<Duration> {
        self.age(WAITED).ok().filter(|age| *age < age_max)?;
        self.0.read(WAITED).ok()??.parse().ok().map(Duration::from_secs)
    }

    pub(super) fn set_waited(&self, time: Option<Duration>) -> Result<(), Error> {
        let Some(time) = time else { return self.remove(WAITED) };
        Ok(self.0.write(WAITED, &time.as_secs().to_string())?)
    }

    /// Lists all files.
    pub(super) fn names(&self) -> Result<Vec<String>, Error> {
        Ok(self.0.names()?)
    }

    /// Removes a file of any kind, if it is there.
    pub(super) fn remove(&self, name: &str) -> Result<(), Error> {
        Ok(self.0.remove(name)?)
    }

    /// Shows where a process of a fleet is reached, from its start on.
    pub(super) fn show_address(&self, node: NodeId, address: SocketAddr) -> Result<(), Error> {
        Ok(self
            .0
            .write(&format!("{node}{STARTED}"), &format!("{FIRST_LINE}\naddress {address}\n"))?)
    }

    /// Lists the living processes that have shown their address.
    pub(super) fn started(&self, locks: &Place) -> Result<Members, Error> {
        self.living(locks, STARTED)
    }

    /// Lists the members whose processes live.
    pub(super) fn members(&self, locks: &Place) -> Result<Members, Error> {
        self.living(locks, ENDING)
    }

    /// Lists the addresses of the living processes, and removes no file.
    pub(super) fn addresses(&self) -> Result<Vec<SocketAddr>, Error> {
        let mut addresses = std::collections::BTreeSet::new();
        for name in self.0.names()? {
            let id = name.strip_suffix(ENDING).or_else(|| name.strip_suffix(STARTED));
            if let Some(node) = id.and_then(|id| id.parse().ok())
                && self.0.place().is_held(node)?
                && let Some(text) = self.0.read(&name)?
            {
                addresses.extend(member(&text).map(|member| member.address));
            }
        }
        Ok(addresses.into_iter().collect())
    }

    /// Reads the files with one ending whose processes live, and clears away what the others left.
    fn living(&self, locks: &Place, ending: &str) -> Result<Members, Error> {
        let mut members = Members::new();
        for name in self.0.names()? {
            let Some(node) = name.strip_suffix(ending).and_then(|id| id.parse().ok()) else {
                continue;
            };
            if !locks.is_held(node)? {
                self.0.remove(&name)?;
            } else if let Some(text) = self.0.read(&name)? {
                let member = member(&text).ok_or_else(|| Error::Foreign {
                    folder: self.path().to_owned(),
                    what: format!("{name} holds no address"),
                })?;
                members.insert(node, member);
            }
        }
        Ok(members)
    }
}

fn file_name(node: NodeId) -> String {
    format!("{node}{ENDING}")
}

fn member(text: &str) -> Option<Member> {
    let mut lines = text.lines();
    if lines.next() != Some(FIRST_LINE) {
        return None;
    }
    let address = lines.clone().find_map(|line| line.strip_prefix("address ")?.parse().ok())?;
    Some(Member { address, leaves: lines.any(|line| line == LEAVES) })
}
