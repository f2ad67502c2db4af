//! The shared folder through which the processes of one machine find each other: the names and
//! formats of its files.
//!
//! Invariants: a member is listed only after it has joined, and only while its process is alive. A
//! file whose contents quorate has not written is neither removed nor replaced.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_base::ids::{Label, NodeId};
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_disk::locks::{self, Folder, LockGuard, Place, Share};
use quorate_net::transport::Secret;
use rand::TryRng;

use super::Error;

const SECRET_FILE: &str = "secret";
const STARTUP_LOCK: &str = "turn";
const ENTRY_LOCK: &str = "door";
const MEMBER_SUFFIX: &str = ".member";
const ADDRESS_SUFFIX: &str = ".address";
const FIRST_LINE: &str = "quorate 1";
/// What follows the cluster's name in the folder of a server without peers, before a number.
pub(super) const SERVER_PREFIX: &str = "server-";

/// The folder of one cluster on this machine.
///
/// While files or processes of release 0.8.0 are left in the temporary directory, the processes
/// meet there, and see the journals of both folders (`seat.rs`).
#[derive(Clone, Debug)]
pub(crate) struct ClusterDir {
    /// Has the locks, the members and the secret.
    meeting: Folder,
    /// Gets the journals, and the notes that must last as long.
    kept: Folder,
}

/// What kind of cluster a folder belongs to, by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The processes of this machine that name the cluster.
    Machine,
    /// One `quorate serve` without peers.
    Server,
    /// The nodes that have a secret or certificates, on any machine.
    Fleet,
}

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
        let folder = Folder::open(&root.path().join(name))?;
        Ok(Self { meeting: folder.clone(), kept: folder })
    }

    /// Opens the cluster's folder at `path`, which a user has named.
    #[cfg(feature = "admin")]
    pub(crate) fn existing(path: &Path) -> Result<Self, Error> {
        let folder = |source| locks::Error::Folder { folder: path.to_owned(), source };
        let folder = Folder::open(&path.canonicalize().map_err(folder)?)?;
        Ok(Self { meeting: folder.clone(), kept: folder })
    }

    /// Deletes the state, and the notes that describe it. The caller must have reserved the folder.
    #[cfg(feature = "admin")]
    pub(crate) async fn reset(&self) -> Result<(), Error> {
        self.remove_state().await;
        if self.has_records(std::time::Duration::MAX) {
            return Err(self.io_error(io::Error::other("some files cannot be removed")));
        }
        for name in self.kept.names()?.iter().filter(|it| self.note(it).is_some()) {
            self.kept.remove(name)?;
        }
        sync_folder(self.path()).map_err(|error| self.io_error(error))
    }

    /// Returns this folder for processes that meet in `earlier`.
    pub(super) fn meeting_in(self, earlier: Self) -> Self {
        Self { meeting: earlier.meeting, ..self }
    }

    /// Returns the folder in which the processes meet, if that is another one.
    pub(super) fn earlier(&self) -> Option<Self> {
        let meeting = &self.meeting;
        let is_apart = meeting.path() != self.path();
        is_apart.then(|| Self { meeting: meeting.clone(), kept: meeting.clone() })
    }

    pub(super) fn repair(&self) -> Result<(), Error> {
        for path in [self.meeting.path(), self.path()] {
            if !path.exists() {
                path.parent().map(Folder::open).transpose()?;
                Folder::open(path)?;
            }
        }
        Ok(())
    }

    pub(crate) fn path(&self) -> &Path {
        self.kept.path()
    }

    pub(super) const fn folder(&self) -> &Folder {
        &self.kept
    }

    pub(super) fn meeting_path(&self) -> &Path {
        self.meeting.path()
    }

    pub(crate) fn name(&self) -> &str {
        self.path().file_name().and_then(|it| it.to_str()).unwrap_or_default()
    }

    /// Returns the name of the cluster, unless the folder is none of quorate's.
    pub(crate) fn cluster(&self) -> Option<Label> {
        self.name().split('.').next()?.parse().ok()
    }

    pub(crate) fn scope(&self) -> Scope {
        match self.name().split_once('.') {
            None => Scope::Machine,
            Some((_, rest)) if rest.starts_with(SERVER_PREFIX) => Scope::Server,
            Some(_) => Scope::Fleet,
        }
    }

    /// Returns the path of a journal's file or a saved state, or where a new one belongs.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        let kept = self.path().join(name);
        let earlier = self.meeting.path().join(name);
        if earlier != kept && !kept.exists() && earlier.exists() { earlier } else { kept }
    }

    /// Reads a note about the cluster. A power cut can leave one empty, which counts as missing.
    pub(super) fn note(&self, name: &str) -> Option<String> {
        let text = self.kept.read(name).ok()??;
        Some(text.strip_prefix(FIRST_LINE)?.strip_prefix('\n')?.to_owned())
    }

    /// Writes or removes a note, unless it is already as given. It then survives a power cut.
    pub(super) fn set_note(&self, name: &str, text: Option<&str>) -> Result<(), Error> {
        if self.note(name).as_deref() == text {
            return Ok(());
        }
        let path = self.path().join(name);
        locks::check_replaceable(&path, &locks::is_own_text).map_err(|it| self.io_error(it))?;
        let Some(text) = text else { return Ok(self.kept.remove(name)?) };
        self.kept.write(name, &format!("{FIRST_LINE}\n{text}"))?;
        let sync = || File::options().write(true).open(&path)?.sync_data();
        sync().and_then(|()| sync_folder(self.path())).map_err(|it| self.io_error(it))
    }

    pub(super) fn locks(&self, folder: Option<&PathBuf>) -> Place {
        folder.map_or_else(|| self.meeting.place(), |folder| Place::Folder(folder.clone()))
    }

    /// Returns `true` if `node` holds its lock in `locks`, or beside its journal (`seat.rs`).
    pub(super) fn is_alive(&self, locks: &Place, node: NodeId) -> Result<bool, Error> {
        Ok(locks.is_held(node)? || !self.has_locks(locks) && self.kept.place().is_held(node)?)
    }

    /// Returns `true` if `locks` is the folder of the journals.
    pub(super) fn has_locks(&self, locks: &Place) -> bool {
        matches!(locks, Place::Folder(folder) if folder == self.path())
    }

    pub(super) fn io_error(&self, source: io::Error) -> Error {
        Error::Folder(locks::Error::Folder { folder: self.path().to_owned(), source })
    }

    /// Tries to take the startup lock: exclusively to bootstrap, shared to join.
    pub(super) fn startup_lock(&self, share: Share) -> Result<Option<LockGuard>, Error> {
        Ok(self.meeting.turn(STARTUP_LOCK, share)?)
    }

    /// Takes the entry lock if it is free. Only its holder may join or leave.
    pub(super) fn entry_lock(&self) -> Result<Option<LockGuard>, Error> {
        Ok(self.meeting.turn(ENTRY_LOCK, Share::Alone)?)
    }

    pub(super) fn secret(&self) -> Result<Option<Secret>, Error> {
        // A power cut can leave the file empty. No state depends on the secret.
        let text = self.meeting.read(SECRET_FILE)?.filter(|it| !it.trim_matches('\0').is_empty());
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
        let path = self.meeting.path().join(SECRET_FILE);
        let stored = self.meeting.read(SECRET_FILE)?.and_then(|it| Secret::from_text(&it).ok());
        // A user may have provided the file, so keep its bytes. It may also be read-only.
        if stored.is_some_and(|it| it.to_text() == secret.to_text()) {
            let _read_only = touch(&path);
            return Ok(());
        }
        let is_secret = |text: &[u8]| text.trim_ascii().iter().all(u8::is_ascii_hexdigit);
        locks::check_replaceable(&path, &is_secret).map_err(|it| self.io_error(it))?;
        Ok(self.meeting.write(SECRET_FILE, &text)?)
    }

    /// Writes the member file and touches the secret, so that cleaners of temporary files keep
    /// both.
    pub(super) fn write_member(
        &self,
        node: NodeId,
        address: SocketAddr,
        secret: Option<&Secret>,
    ) -> Result<(), Error> {
        self.meeting.write(&file_name(node), &format!("{FIRST_LINE}\naddress {address}\n"))?;
        secret.map_or(Ok(()), |secret| self.write_secret(secret))
    }

    /// Marks a member as leaving. It stays listed while others may still need its state.
    pub(super) fn mark_leaving(&self, node: NodeId, address: SocketAddr) -> Result<(), Error> {
        let text = format!("{FIRST_LINE}\naddress {address}\n{LEAVING_LINE}\n");
        Ok(self.meeting.write(&file_name(node), &text)?)
    }

    pub(super) fn has_member_files(&self, node: NodeId, has_secret: bool) -> Result<bool, Error> {
        let has_member = self.meeting.read(&file_name(node))?.is_some();
        Ok(has_member && (!has_secret || self.meeting.read(SECRET_FILE)?.is_some()))
    }

    pub(super) fn remove_member(&self, node: NodeId) -> Result<(), Error> {
        Ok(self.meeting.remove(&file_name(node))?)
    }

    /// Lists the files of both folders.
    pub(super) fn names(&self) -> Result<Vec<String>, Error> {
        let mut names = self.kept.names()?;
        // A cleaner of temporary files may have removed that folder.
        names.extend(self.earlier().and_then(|it| it.kept.names().ok()).unwrap_or_default());
        Ok(names)
    }

    /// Publishes the address of a fleet process, even before it has joined.
    pub(super) fn write_address(&self, node: NodeId, address: SocketAddr) -> Result<(), Error> {
        Ok(self.meeting.write(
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
        for name in self.meeting.names()? {
            let id = name.strip_suffix(MEMBER_SUFFIX).or_else(|| name.strip_suffix(ADDRESS_SUFFIX));
            if let Some(node) = id.and_then(|id| id.parse().ok())
                && self.meeting.place().is_held(node)?
                && let Some(text) = self.meeting.read(&name)?
            {
                addresses.extend(parse_member(&text).map(|member| member.address));
            }
        }
        Ok(addresses.into_iter().collect())
    }

    /// Reads the `suffix` files of live processes, and removes those of dead ones.
    fn read_live(&self, locks: &Place, suffix: &str) -> Result<Members, Error> {
        let mut members = Members::new();
        for name in self.meeting.names()? {
            let Some(node) = name.strip_suffix(suffix).and_then(|id| id.parse().ok()) else {
                continue;
            };
            if !self.is_alive(locks, node)? {
                if locks::is_own_file(&self.meeting.path().join(&name), &locks::is_own_text) {
                    self.meeting.remove(&name)?;
                }
            } else if let Some(text) = self.meeting.read(&name)? {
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

/// Sets a file's modification time to now. Fails if it is missing.
pub(super) fn touch(path: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let modified = file.metadata()?.modified()?;
    file.set_modified(modified + modified.elapsed().unwrap_or_default())
}

/// Makes the names in a folder survive a power cut. Windows has no such call.
pub(super) fn sync_folder(path: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(path)?.sync_all() } else { Ok(()) }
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
