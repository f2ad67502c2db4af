//! Power cuts that tear the machines' real files, and stops that last long.
//!
//! A power cut keeps what was synced. Of the rest, a file keeps any part, perhaps with a hole, and
//! each name in a folder may go back to what it was at the folder's last sync.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::RawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use super::checker::SYNC_TIME;
use super::machines::{Fleet, SLOTS};
use crate::harness::failure::Outcome;
use crate::harness::rng::Rng;
use crate::sim::host::EPOCH;
use crate::sim::setup::odds;

static SYNCED: Mutex<Synced> =
    Mutex::new(Synced { lengths: BTreeMap::new(), folders: BTreeMap::new() });

/// What is safe from a power cut, by inode.
struct Synced {
    /// Nodes only append to a file or change its length, so that describes its contents.
    lengths: BTreeMap<u64, u64>,
    /// The files stay open, so that a removed one can come back.
    folders: BTreeMap<u64, BTreeMap<OsString, File>>,
}

fn synced() -> MutexGuard<'static, Synced> {
    SYNCED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records a sync. One that cannot be recorded is lost, which makes a later cut only harder.
pub(super) fn record_sync(descriptor: RawFd) {
    let _ignored = synced().record(Path::new(&format!("/proc/self/fd/{descriptor}")));
}

fn open_files(folder: &Path) -> io::Result<BTreeMap<OsString, File>> {
    let files = fs::read_dir(folder)?.flatten().filter(|it| it.path().is_file());
    files.map(|it| Ok((it.file_name(), File::open(it.path())?))).collect()
}

impl Synced {
    fn record(&mut self, path: &Path) -> io::Result<()> {
        let metadata = path.metadata()?;
        if metadata.is_dir() {
            self.folders.insert(metadata.ino(), open_files(path)?);
        } else {
            self.lengths.insert(metadata.ino(), metadata.len());
        }
        Ok(())
    }

    /// Returns the contents that `file` has after a power cut.
    fn torn_contents(&self, file: &File, rng: &mut Rng) -> io::Result<Vec<u8>> {
        let metadata = file.metadata()?;
        let size = |length| usize::try_from(length).map_err(io::Error::other);
        let safe = size(self.lengths.get(&metadata.ino()).copied().unwrap_or(0))?;
        let mut bytes = vec![0; size(metadata.len())?];
        file.read_exact_at(&mut bytes, 0)?;
        let unsynced = bytes.len().saturating_sub(safe);
        match rng.below(4) {
            0 => bytes.resize(safe, 0),
            1 => bytes.truncate(safe + rng.below(unsynced + 1)),
            2 if unsynced > 0 => {
                let hole = &mut bytes[safe + rng.below(unsynced)..];
                let length = 1 + rng.below(hole.len());
                hole[..length].fill(0);
            }
            _ => {}
        }
        Ok(bytes)
    }

    fn tear(&mut self, folder: &Path, rng: &mut Rng) -> io::Result<()> {
        let mut files = open_files(folder)?;
        files.keys().try_for_each(|name| fs::remove_file(folder.join(name)))?;
        let mut earlier = self.folders.remove(&folder.metadata()?.ino()).unwrap_or_default();
        let undone_percent = rng.pick(&[0, 50, 100]).unwrap_or(0);
        let mut names: Vec<_> = files.keys().chain(earlier.keys()).cloned().collect();
        names.sort();
        names.dedup();
        for name in names {
            let source = if odds(rng, undone_percent) { &mut earlier } else { &mut files };
            let Some(file) = source.get(&name) else { continue };
            let path = folder.join(name);
            let mut torn = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
            torn.write_all(&self.torn_contents(file, rng)?)?;
            self.record(&path)?;
        }
        self.record(folder)
    }
}

impl Fleet {
    /// Returns the folders of the clusters on `machine`.
    pub(super) fn cluster_folders(&self, machine: usize) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.folder(machine).join("meet")).into_iter().flatten();
        let mut folders: Vec<_> = entries.flatten().map(|it| it.path()).collect();
        folders.sort();
        folders
    }

    pub(super) fn cut_power(&mut self, machine: usize) -> Outcome {
        if self.running().any(|it| it / SLOTS == machine) && self.now < self.stopped_at + SYNC_TIME
        {
            // The record of that leave is a write of the last second too.
            self.unrecorded_leaves.extend(&self.left_cleanly);
            self.forget_unrecorded_leaves();
        }
        self.reboot(machine)?;
        self.checker.lock().lose_last_second(machine);
        seeded::set_disk_full(false);
        for folder in self.cluster_folders(machine) {
            synced().tear(&folder, &mut self.rng)?;
        }
        Ok(())
    }

    /// Lets `time` pass in one step, unless a node serves. The timers of waiting nodes expire.
    pub(super) fn pass_time(&mut self, time: Duration) -> Outcome {
        if self.running().any(|it| self.ready(it).is_some()) {
            return Ok(());
        }
        // The kernel dates the files by the real clock, which is ahead of the simulated one.
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(EPOCH) + self.now;
        for folder in (0..self.plan.machines).flat_map(|it| self.cluster_folders(it)) {
            for file in open_files(&folder)?.into_values() {
                file.set_modified(file.metadata()?.modified()?.min(now))?;
            }
        }
        for host in self.hosts.values_mut() {
            host.pause(true);
            host.step_by(time);
            host.pause(false);
        }
        self.now += time;
        self.tick()
    }
}
