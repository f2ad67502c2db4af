//! Keeps two unrelated projects on one machine from sharing a cluster because they use the same name.
//!
//! The folder records the project that last started a process there. That project owns the name for
//! as long as the cluster has a process or a state. A process that does not know its project, such
//! as an installed program, is not checked.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_base::variables;
use serde::{Deserialize, Serialize};

use super::Error;
use super::seat::Seat;
use crate::node::config::Platform;

const PROJECT_NOTE: &str = "project";

/// What tells the processes of one project from those of another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Project {
    /// The name that the user has given, or else that of the package.
    name: Option<String>,
    /// Where the project is, unless the user has named it.
    folder: Option<PathBuf>,
}

impl Project {
    /// Returns the project that the user calls `name`.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self { name: Some(name.to_owned()), folder: None }
    }

    /// Returns the workspace of a program that `cargo run` has started.
    pub(crate) fn of_cargo() -> Option<Self> {
        let package = PathBuf::from(variables::get("CARGO_MANIFEST_DIR")?);
        let workspace = package.ancestors().find(|it| it.join("Cargo.lock").exists())?;
        Some(Self { name: None, folder: Some(workspace.to_owned()) })
    }

    /// Returns `true` if this is a release of `owner`, or the same one.
    ///
    /// All projects from one template have the same package name. So during development, two folders
    /// that both exist must also look like releases: see [`without_release`].
    fn continues(&self, owner: &Self, is_deployed: bool) -> bool {
        if self.folder.is_some() && self.folder == owner.folder {
            return true;
        }
        if self.name.is_some() && owner.name.is_some() && self.name != owner.name {
            return false;
        }
        let (Some(ours), Some(theirs)) = (&self.folder, &owner.folder) else { return true };
        is_deployed || !theirs.exists() || without_release(ours) == without_release(theirs)
    }

    fn describe(&self) -> String {
        let name = self.name.iter().map(|name| format!("'{name}'"));
        let folder = self.folder.iter().map(|folder| format!("in {}", folder.display()));
        name.chain(folder).collect::<Vec<_>>().join(" ")
    }

    /// Returns the project that owns the cluster, if that is another one.
    fn rival(&self, seat: &Seat, is_deployed: bool) -> Option<Self> {
        let owner = serde_json::from_str(&seat.dir.note(PROJECT_NOTE)?).ok()?;
        let has_cluster = seat.was_in_use || seat.dir.has_state(Duration::MAX);
        (has_cluster && !self.continues(&owner, is_deployed)).then_some(owner)
    }

    /// Returns `true` if a process of this project, which has peers, may take the state along.
    pub(super) fn may_use(&self, seat: &Seat) -> bool {
        self.rival(seat, super::former::is_deployed(&seat.dir) || Platform::is_production())
            .is_none()
    }

    /// Makes this project the owner of the cluster, unless another one is.
    pub(super) fn claim(&self, seat: &Seat, is_deployed: bool) -> Result<(), Error> {
        let dir = &seat.dir;
        if let Some(owner) = self.rival(seat, is_deployed) {
            let cluster = dir.name();
            return Err(Error::refusal(format!(
                "the cluster '{cluster}' on this machine belongs to the project {}, and this is the project {}. Give each its own cluster name. If they belong together, give both the option `project` with the name of the first. If the other one is gone, delete its data with `quorate reset {}`",
                owner.describe(),
                self.describe(),
                dir.path().display()
            )));
        }
        dir.set_note(PROJECT_NOTE, serde_json::to_string(self).ok().as_deref())
    }
}

/// Returns the words of a path, without those that name a release: numbers, `blue`, `green`, and
/// whatever is in a folder `releases`.
fn without_release(path: &Path) -> Vec<String> {
    let text = path.to_string_lossy();
    let words = text.split(|it: char| !it.is_alphanumeric()).take_while(|it| *it != "releases");
    let is_release =
        |it: &&str| it.contains(|it: char| it.is_ascii_digit()) || ["blue", "green"].contains(it);
    words.filter(|it| !is_release(it)).map(str::to_owned).collect()
}
