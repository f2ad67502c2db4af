//! Disks of their own for nodes: what a power cut or a full disk is done to.
//!
//! Owns: one small file system for each node, made before its first start. Does not own: the faults. Invariant: what was made
//! goes with the field, after the nodes.

use std::path::Path;

use super::{Ability, FaultEnv};
use crate::harness::disks::{self, Image, Tmpfs};
use crate::harness::failure::Outcome;

/// The size of each: far more than a node needs in a run, so that only a fault fills it.
const VOLUME_BYTES: u64 = 768 * 1024 * 1024;

/// The file system that one node keeps its state on.
#[derive(Debug)]
pub(super) enum Volume {
    /// One in a file, which can lose its power.
    Image(Image),
    /// One in memory, where this machine mounts no files.
    Tmpfs(Tmpfs),
}

impl Volume {
    /// Returns where it is mounted.
    pub(super) fn folder(&self) -> &Path {
        match self {
            Self::Image(image) => image.folder(),
            Self::Tmpfs(tmpfs) => tmpfs.folder(),
        }
    }

    /// Takes all the space that is left.
    ///
    /// # Errors
    /// When there is space left all the same.
    pub(super) fn fill(&self) -> Outcome {
        disks::fill(self.folder())
    }

    /// Makes space again.
    ///
    /// # Errors
    /// When the system refuses.
    pub(super) fn clear(&self) -> Outcome {
        disks::clear(self.folder())
    }

    /// Returns the image, if it is one.
    pub(super) const fn image(&self) -> Option<&Image> {
        match self {
            Self::Image(image) => Some(image),
            Self::Tmpfs(_) => None,
        }
    }
}

/// Gives each node of the field a disk of its own, unless it has one. Before their first start.
///
/// # Errors
/// When the system refuses.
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
        env.group.overrides_mut(slot).data_folder = Some(volume.folder().join("data"));
        env.volumes.insert(slot, volume);
    }
    Ok(())
}
