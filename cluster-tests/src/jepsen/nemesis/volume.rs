//! Per-node file systems for power-cut and full-disk faults.
//!
//! Each is created before its node first starts, and removed after the nodes have stopped.

use std::path::Path;

use super::{Ability, FaultEnv};
use crate::harness::disks::{self, Image, Tmpfs};
use crate::harness::failure::Outcome;

/// Far more than a node needs in a run, so that only a fault fills the volume.
const VOLUME_BYTES: u64 = 768 * 1024 * 1024;

/// The file system that one node keeps its state on.
#[derive(Debug)]
pub(super) enum Volume {
    /// A loop-mounted image, which supports power cuts.
    Image(Image),
    /// A tmpfs, used where loop mounts are unavailable.
    Tmpfs(Tmpfs),
}

impl Volume {
    /// Returns the mount point.
    pub(super) fn folder(&self) -> &Path {
        match self {
            Self::Image(image) => image.folder(),
            Self::Tmpfs(tmpfs) => tmpfs.folder(),
        }
    }

    /// Fills all remaining space.
    ///
    /// # Errors
    /// Fails if space remains afterwards.
    pub(super) fn fill(&self) -> Outcome {
        disks::fill(self.folder())
    }

    /// Frees the space taken by [`Self::fill`].
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(super) fn clear(&self) -> Outcome {
        disks::clear(self.folder())
    }

    pub(super) const fn image(&self) -> Option<&Image> {
        match self {
            Self::Image(image) => Some(image),
            Self::Tmpfs(_) => None,
        }
    }
}

/// Creates a volume for each node that has none. Call before the nodes first start.
///
/// # Errors
/// Fails if a file system cannot be created or mounted.
pub(super) async fn prepare(env: &mut FaultEnv) -> Outcome {
    let use_images = [Ability::Root, Ability::Loop].iter().all(|it| env.abilities.get(*it).is_ok());
    for slot in env.slots.clone() {
        if env.volumes.contains_key(&slot) {
            continue;
        }
        let volume = if use_images {
            Volume::Image(Image::create(VOLUME_BYTES).await?)
        } else {
            Volume::Tmpfs(Tmpfs::mount(&VOLUME_BYTES.to_string())?)
        };
        env.cluster.options_mut(slot).data_folder = Some(volume.folder().join("data"));
        env.volumes.insert(slot, volume);
    }
    Ok(())
}
