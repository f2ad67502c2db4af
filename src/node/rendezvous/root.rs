//! Chooses the folder that has one subfolder for each cluster of a machine.
//!
//! It is `QUORATE_RENDEZVOUS` if that is set, and otherwise `quorate` in the system's place for the
//! user's state. Up to release 0.8.0 it was in the temporary directory, so clusters are also looked
//! for there. Invariant: a node falls back to the temporary directory only if the permanent folder
//! does not exist and cannot be created, so it never overlooks a state.

use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use etcetera::BaseStrategy;
use quorate_base::ordered::ColdSort;
use quorate_base::variables;
use quorate_disk::locks::{self, Folder, Place};

use super::cluster_dir::{ClusterDir, sync_folder};
use super::{Error, FOLDER_VARIABLE};

/// No cluster has this name, because it is no label.
const TESTS_FOLDER: &str = ".tests";

/// The folders in which a machine's clusters are.
#[derive(Clone, Debug, Default)]
pub(crate) struct Root {
    /// Where new files go.
    path: PathBuf,
    /// The folder in the temporary directory, unless `path` was chosen by the user.
    earlier: Option<PathBuf>,
    is_temporary: bool,
}

impl Root {
    pub(crate) fn at(path: &Path) -> Self {
        Self { path: path.to_owned(), ..Self::default() }
    }

    /// Returns the folder that a variable names. A test fleet gives one to each of its machines.
    fn chosen() -> Option<Self> {
        let path =
            variables::get(variables::TEST_FOLDER).or_else(|| variables::get(FOLDER_VARIABLE))?;
        Some(Self::at(Path::new(&path)))
    }

    /// Returns the default folders, without creating any.
    pub(crate) fn locate() -> Result<Self, Error> {
        if let Some(chosen) = Self::chosen() {
            return Ok(chosen);
        }
        let temporary = Place::default_folder();
        Ok(match state_folder() {
            Some(path) => Self { path, earlier: temporary.ok(), is_temporary: false },
            None => Self::temporary(temporary?),
        })
    }

    /// Returns the folder for the clusters of tests, which no other process takes over.
    pub(super) fn for_tests() -> Result<Self, Error> {
        let parent = Self::chosen().map_or_else(Place::default_folder, |it| Ok(it.path))?;
        if variables::get(variables::TEST_FOLDER).is_some() {
            return Ok(Self::at(&parent));
        }
        Ok(Self::at(&Folder::open(&parent)?.path().join(TESTS_FOLDER)))
    }

    /// Returns where [`Root::for_tests`] is for a process with the same variables.
    #[cfg(feature = "admin")]
    pub(super) fn of_tests(&self) -> Self {
        Self::at(&self.earlier.as_ref().unwrap_or(&self.path).join(TESTS_FOLDER))
    }

    const fn temporary(path: PathBuf) -> Self {
        Self { path, earlier: None, is_temporary: true }
    }

    /// Creates the folder, or falls back to the temporary directory.
    pub(super) fn create(self) -> Result<Self, Error> {
        if self.path.exists() {
            return Ok(self);
        }
        let Err(source) = create_folders(&self.path) else { return Ok(self) };
        let has_no_place = matches!(
            source.kind(),
            ErrorKind::PermissionDenied
                | ErrorKind::ReadOnlyFilesystem
                | ErrorKind::NotFound
                | ErrorKind::NotADirectory
        );
        match self.earlier.filter(|_| has_no_place) {
            Some(earlier) => Ok(Self::temporary(earlier)),
            None => Err(locks::Error::Folder { folder: self.path, source }.into()),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns `true` if the user has no permanent place for the state.
    pub(super) const fn is_temporary(&self) -> bool {
        self.is_temporary
    }

    /// Opens the folder `name` in the temporary directory. Unless it `must_exist`, a missing one is
    /// not created.
    pub(super) fn earlier_dir(
        &self,
        name: &str,
        must_exist: bool,
    ) -> Result<Option<ClusterDir>, Error> {
        let Some(root) = self.earlier.as_ref().filter(|it| must_exist || it.join(name).is_dir())
        else {
            return Ok(None);
        };
        match ClusterDir::open(root, name) {
            // Anybody can create a folder there, and must not keep this user's nodes from starting.
            Err(Error::Folder(locks::Error::Unsafe { .. })) if !must_exist => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// Returns `true` if servers without peers have the only states of that name.
    #[cfg(feature = "admin")]
    pub(crate) fn has_only_servers(&self, name: &quorate_base::ids::Label) -> bool {
        let mut dirs = self.cluster_dirs();
        dirs.retain(|it| it.is_called(name) && it.has_state(std::time::Duration::MAX));
        !dirs.is_empty() && dirs.iter().all(|it| it.scope() == super::cluster_dir::Scope::Server)
    }

    /// Lists the folders of all clusters, sorted by name. Skips unusable ones.
    pub(crate) fn cluster_dirs(&self) -> Vec<ClusterDir> {
        let mut found = Vec::new();
        for root in [&self.path].into_iter().chain(&self.earlier) {
            let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
            let names = entries.filter(|it| it.path().is_dir()).map(|it| it.file_name());
            found.extend(names.filter_map(|it| Some((it.into_string().ok()?, root))));
        }
        found.cold_sort();
        let dirs = found.iter().filter_map(|(name, root)| ClusterDir::open(root, name).ok());
        dirs.filter(|dir| dir.cluster().is_some()).collect()
    }
}

/// Returns the permanent folder for this user or service, if the system names one.
fn state_folder() -> Option<PathBuf> {
    // systemd lists one folder for each `StateDirectory=`.
    let first_of = |name| std::env::split_paths(&variables::get(name)?).find(|it| it.is_absolute());
    let named = first_of("STATE_DIRECTORY").or_else(|| first_of("XDG_STATE_HOME"));
    let of_system = || {
        let folders = etcetera::base_strategy::choose_native_strategy().ok()?;
        // On Windows, that is the local application data, which does not roam to other machines.
        let data = if cfg!(windows) { folders.cache_dir() } else { folders.data_dir() };
        folders.state_dir().or(Some(data)).filter(|it| it.is_absolute())
    };
    Some(named.or_else(of_system)?.join("quorate"))
}

/// Creates `path` and its parents for their owner alone, so that they survive a power cut.
fn create_folders(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|it| !it.exists()).count();
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path)?;
    // Best effort: the folder at the top need not be readable.
    let _ignored = path.ancestors().skip(1).take(missing).try_for_each(sync_folder);
    Ok(())
}
