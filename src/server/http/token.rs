//! A random token in a private file, which gives the node's OS user access to the HTTP port.
//!
//! TCP cannot tell which user a local caller is, but only the user who runs the node can read this
//! file.
//!
//! Each 401 response rewrites the file and reports its path, so deleting the file is harmless. The
//! file includes the port's address, so that another server cannot trick a client into sending it
//! this token or the contents of an unrelated file.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use parking_lot::Mutex;
use quorate_disk::locks::{self, Folder, Place};

use crate::node::Node;
use crate::node::config::Password;

/// The response header that gives the path of the token file.
pub(crate) const HEADER: &str = "quorate-token-file";
/// The file's first word. The port's address and the token follow, separated by spaces.
pub(crate) const LABEL: &str = "quorate-http-token";

pub(super) struct Token {
    password: Password,
    name: String,
    contents: String,
    lock_dir: Option<PathBuf>,
    /// The folder that has the file, once it is written.
    folder: Mutex<Option<Folder>>,
}

impl Token {
    pub(super) fn new(node: &Node, address: SocketAddr) -> io::Result<Self> {
        let random = crate::node::random().map_err(io::Error::other)?;
        let text: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(Self {
            name: format!("http-{}.token", address.to_string().replace(':', "-")),
            contents: format!("{LABEL} {address} {text}"),
            password: Password::new(text),
            lock_dir: node.config().node.lock_dir.clone(),
            folder: Mutex::new(None),
        })
    }

    pub(super) fn matches(&self, attempt: &[u8]) -> bool {
        self.password.matches(attempt)
    }

    /// Writes the file, and returns the paths at which a client may find it. Blocks.
    pub(super) fn publish(&self) -> Vec<String> {
        let path = match self.write() {
            Ok(path) => std::path::absolute(&path).unwrap_or(path).display().to_string(),
            Err(error) => {
                tracing::warn!(%error, "http: cannot write the token; commands need --password-file");
                return Vec::new();
            }
        };
        // A service with systemd's `PrivateTmp` sees another /tmp than the client does.
        let from_outside = format!("/proc/{}/root{path}", std::process::id());
        if cfg!(target_os = "linux") { vec![path, from_outside] } else { vec![path] }
    }

    fn write(&self) -> Result<PathBuf, locks::Error> {
        let path = self.lock_dir.clone().map_or_else(Place::default_folder, Ok)?;
        let folder = Folder::open(&path)?;
        folder.write(&self.name, &self.contents)?;
        *self.folder.lock() = Some(folder);
        Ok(path.join(&self.name))
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        if let Some(folder) = self.folder.get_mut() {
            // Best effort: the token is worthless from now on.
            let _ignored = folder.remove(&self.name);
        }
    }
}
