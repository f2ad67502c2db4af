//! The shared folder through which the processes of one machine find each other: the names and
//! formats of its files.
//!
//! Invariants: a member is listed only after it has joined, and only while its process is alive. A
//! file whose contents quorate has not written is neither removed nor replaced.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_disk::locks::{self, Folder, LockGuard, Place, Share};
use quorate_net::transport::Secret;
use rand::TryRng;

use super::Error;

const SECRET_FILE: &str = "secret";
const STARTUP_LOCK: &str = "turn";
const ENTRY_LOCK: &str = "door";
const WAITED_FILE: &str = "waited";
const MEMBER_SUFFIX: &str = ".member";
const ADDRESS_SUFFIX: &str = ".address";
const FIRST_LINE: &str = "quorate 1";

#[derive(Clone, Debug)]
pub(super) struct ClusterDir(Folder);

const LEAVING_LINE: &str = "leaves";

/// The contents of a member file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Member {
    /// The member's cluster port.
    pub(super) address: SocketAddr,
    /// Whether the member is leaving and relies on another to stay.
    pub(super) is_leaving: bool,
}

pub(super) type Members = OrdMap<NodeId, Member>;

impl ClusterDir {
    /// Opens the folder of the cluster `name` in `root`, creating both if necessary.
    pub(super) fn open(root: &Path, name: &str) -> Result<Self, Error> {
        let root = Folder::open(root)?;
        Ok(Self(Folder::open(&root.path().join(name))?))
    }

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

    pub(super) fn locks(&self, folder: Option<&PathBuf>) -> Place {
        folder.map_or_else(|| self.0.place(), |folder| Place::Folder(folder.clone()))
    }

    /// Tries to take the startup lock: exclusively to bootstrap, shared to join.
    pub(super) fn startup_lock(&self, share: Share) -> Result<Option<LockGuard>, Error> {
        Ok(self.0.turn(STARTUP_LOCK, share)?)
    }

    /// Takes the entry lock if it is free. Only its holder may join or leave.
    pub(super) fn entry_lock(&self) -> Result<Option<LockGuard>, Error> {
        Ok(self.0.turn(ENTRY_LOCK, Share::Alone)?)
    }

    pub(super) fn secret(&self) -> Result<Option<Secret>, Error> {
        let text = self.0.read(SECRET_FILE)?;
        Ok(text.map(|text| Secret::from_text(&text)).transpose()?)
    }

    /// Returns the secret, generating it if necessary. Requires the exclusive startup lock.
    pub(super) fn secret_or_new(&self) -> Result<Secret, Error> {
        if let Some(secret) = self.secret()? {
            return Ok(secret);
        }
        let mut random = [0; 32];
        let result = rand::rngs::SysRng.try_fill_bytes(&mut random);
        result.map_err(|error| Error::Random(error.to_string()))?;
        let secret = Secret::generate(random);
        self.write_secret(&secret)?;
        Ok(secret)
    }

    fn write_secret(&self, secret: &Secret) -> Result<(), Error> {
        let text = format!("{}\n", secret.to_text());
        let stored = self.0.read(SECRET_FILE)?.and_then(|it| Secret::from_text(&it).ok());
        // A user may have provided the file, so keep its bytes. It may also be read-only.
        if stored.is_some_and(|it| it.to_text() == secret.to_text()) {
            let _read_only = self.touch(SECRET_FILE);
            return Ok(());
        }
        self.check_replaceable(SECRET_FILE, &|it| {
            it.trim_ascii().iter().all(u8::is_ascii_hexdigit)
        })?;
        Ok(self.0.write(SECRET_FILE, &text)?)
    }

    pub(super) fn is_own(&self, name: &str, is_format: &dyn Fn(&[u8]) -> bool) -> bool {
        locks::is_own_file(&self.path().join(name), is_format)
    }

    pub(super) fn check_replaceable(
        &self,
        name: &str,
        is_format: &dyn Fn(&[u8]) -> bool,
    ) -> Result<(), Error> {
        locks::check_replaceable(&self.path().join(name), is_format).map_err(|it| self.io_error(it))
    }

    /// Writes the member file and touches the secret, so that cleaners of temporary files keep
    /// both.
    pub(super) fn write_member(
        &self,
        node: NodeId,
        address: SocketAddr,
        secret: Option<&Secret>,
    ) -> Result<(), Error> {
        self.0.write(&file_name(node), &format!("{FIRST_LINE}\naddress {address}\n"))?;
        secret.map_or(Ok(()), |secret| self.write_secret(secret))
    }

    /// Marks a member as leaving. It stays listed while others may still need its state.
    pub(super) fn mark_leaving(&self, node: NodeId, address: SocketAddr) -> Result<(), Error> {
        let text = format!("{FIRST_LINE}\naddress {address}\n{LEAVING_LINE}\n");
        Ok(self.0.write(&file_name(node), &text)?)
    }

    pub(super) fn has_member_files(&self, node: NodeId, has_secret: bool) -> Result<bool, Error> {
        let has_member = self.0.read(&file_name(node))?.is_some();
        Ok(has_member && (!has_secret || self.0.read(SECRET_FILE)?.is_some()))
    }

    pub(super) fn remove_member(&self, node: NodeId) -> Result<(), Error> {
        Ok(self.0.remove(&file_name(node))?)
    }

    /// Returns how long earlier processes waited for a newer copy, or `None` if the file that
    /// records this is missing or older than `age_max`.
    pub(super) fn waited(&self, age_max: Duration) -> Option<Duration> {
        self.age(WAITED_FILE).ok().filter(|age| *age < age_max)?;
        self.0.read(WAITED_FILE).ok()??.parse().ok().map(Duration::from_secs)
    }

    pub(super) fn set_waited(&self, time: Option<Duration>) -> Result<(), Error> {
        let is_number = |text: &[u8]| !text.is_empty() && text.iter().all(u8::is_ascii_digit);
        let Some(time) = time else {
            let is_own = self.is_own(WAITED_FILE, &is_number);
            return if is_own { self.remove(WAITED_FILE) } else { Ok(()) };
        };
        self.check_replaceable(WAITED_FILE, &is_number)?;
        Ok(self.0.write(WAITED_FILE, &time.as_secs().to_string())?)
    }

    pub(super) fn names(&self) -> Result<Vec<String>, Error> {
        Ok(self.0.names()?)
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), Error> {
        Ok(self.0.remove(name)?)
    }

    /// Publishes the address of a fleet process, even before it has joined.
    pub(super) fn write_address(&self, node: NodeId, address: SocketAddr) -> Result<(), Error> {
        Ok(self.0.write(
            &format!("{node}{ADDRESS_SUFFIX}"),
            &format!("{FIRST_LINE}\naddress {address}\n"),
        )?)
    }

    /// Lists the live processes that have published an address.
    pub(super) fn fleet_processes(&self, locks: &Place) -> Result<Members, Error> {
        self.read_live(locks, ADDRESS_SUFFIX)
    }

    pub(super) fn members(&self, locks: &Place) -> Result<Members, Error> {
        self.read_live(locks, MEMBER_SUFFIX)
    }

    /// Lists the addresses of the live processes, without removing stale files.
    pub(super) fn addresses(&self) -> Result<Vec<SocketAddr>, Error> {
        let mut addresses = OrdSet::new();
        for name in self.0.names()? {
            let id = name.strip_suffix(MEMBER_SUFFIX).or_else(|| name.strip_suffix(ADDRESS_SUFFIX));
            if let Some(node) = id.and_then(|id| id.parse().ok())
                && self.0.place().is_held(node)?
                && let Some(text) = self.0.read(&name)?
            {
                addresses.extend(parse_member(&text).map(|member| member.address));
            }
        }
        Ok(addresses.into_iter().collect())
    }

    /// Reads the `suffix` files of live processes, and removes those of dead ones.
    fn read_live(&self, locks: &Place, suffix: &str) -> Result<Members, Error> {
        let mut members = Members::new();
        for name in self.0.names()? {
            let Some(node) = name.strip_suffix(suffix).and_then(|id| id.parse().ok()) else {
                continue;
            };
            if !locks.is_held(node)? {
                if self.is_own(&name, &locks::is_own_text) {
                    self.0.remove(&name)?;
                }
            } else if let Some(text) = self.0.read(&name)? {
                let member = parse_member(&text).ok_or_else(|| Error::Foreign {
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
    format!("{node}{MEMBER_SUFFIX}")
}

fn parse_member(text: &str) -> Option<Member> {
    let mut lines = text.lines();
    if lines.next() != Some(FIRST_LINE) {
        return None;
    }
    let address = lines.clone().find_map(|line| line.strip_prefix("address ")?.parse().ok())?;
    Some(Member { address, is_leaving: lines.any(|line| line == LEAVING_LINE) })
}
