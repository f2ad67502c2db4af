//! A simulated disk with the faults of a real one. A power cut loses or tears unsynced data and
//! names. Writes and syncs fail, the disk fills up, and bits flip.
//!
//! Invariants: the same calls and seed give the same files after every power cut; synced data
//! survives, unless a test flips a bit.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::disk::{Disk, DiskFile};

/// The unit of an atomic write, in bytes.
const SECTOR: usize = 512;

/// Selects which unsynced writes survive a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survival {
    /// All unsynced writes are lost.
    Nothing,
    /// All unsynced writes survive.
    Everything,
    /// The first `n` unsynced bytes written to each file survive.
    Prefix(u64),
    /// A random subset of sectors survives, chosen by this seed. The folder's changes either all
    /// survive or are all lost.
    Sectors(u64),
}

#[derive(Clone, Debug, Default)]
struct Contents {
    /// The durable contents.
    synced: Vec<u8>,
    /// The contents visible to readers.
    current: Vec<u8>,
    /// Offset and data of each write since the last sync.
    pending: Vec<(usize, Vec<u8>)>,
}

#[derive(Debug, Default)]
struct State {
    files: OrdMap<u64, Contents>,
    names: OrdMap<String, u64>,
    names_synced: OrdMap<String, u64>,
    last_file_id: u64,
    /// Incremented by each power cut, which invalidates older handles.
    generation: u64,
    /// How many more writes and syncs succeed.
    calls_left: Option<u64>,
    calls: u64,
    sync_fails: bool,
    capacity: Option<u64>,
}

/// An in-memory [`Disk`]. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct SimDisk(Arc<Mutex<State>>, u64);

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    file: u64,
}

fn power_error() -> io::Error {
    io::Error::other("the power is out")
}

fn overwrite(bytes: &mut Vec<u8>, offset: usize, new: &[u8]) {
    let end = offset.saturating_add(new.len());
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    if let Some(target) = bytes.get_mut(offset..end) {
        target.copy_from_slice(new);
    }
}

impl State {
    /// Counts a write or sync, and fails once `calls_left` is used up.
    fn count_call(&mut self) -> io::Result<()> {
        self.calls = self.calls.saturating_add(1);
        match &mut self.calls_left {
            Some(0) => Err(io::Error::other("simulated failure")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn used_bytes(&self) -> u64 {
        self.files.values().map(|file| file.current.len() as u64).sum()
    }

    /// Drops files that have no name and cannot be open any more.
    fn drop_unlinked(&mut self) {
        let names = &self.names;
        let synced = &self.names_synced;
        self.files.retain(|id, _| names.values().chain(synced.values()).any(|named| named == id));
    }
}

impl SimDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Cuts the power, invalidating all handles. Returns the disk as the next start will find it.
    #[must_use]
    pub fn power_cut(&self, survival: Survival) -> Self {
        let mut guard = self.0.lock();
        let state = &mut *guard;
        state.generation = state.generation.saturating_add(1);
        (state.calls_left, state.sync_fails) = (None, false);
        let mut rng = StdRng::seed_from_u64(match survival {
            Survival::Sectors(seed) => seed,
            Survival::Nothing | Survival::Everything | Survival::Prefix(_) => 0,
        });
        for file in state.files.values_mut() {
            let mut left = match survival {
                Survival::Nothing => 0,
                Survival::Prefix(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX),
                Survival::Everything | Survival::Sectors(_) => usize::MAX,
            };
            for (offset, bytes) in std::mem::take(&mut file.pending) {
                let mut at = offset;
                let mut rest = bytes.as_slice();
                while !rest.is_empty() && left > 0 {
                    let piece = (SECTOR - at % SECTOR).min(rest.len()).min(left);
                    let (head, tail) = rest.split_at(piece);
                    if !matches!(survival, Survival::Sectors(_)) || rng.next_u32() & 1 == 0 {
                        overwrite(&mut file.synced, at, head);
                    }
                    (at, rest, left) = (at + piece, tail, left - piece);
                }
            }
            file.current.clone_from(&file.synced);
        }
        let keeps_names = match survival {
            Survival::Nothing | Survival::Prefix(_) => false,
            Survival::Everything => true,
            Survival::Sectors(_) => rng.next_u32() & 1 == 0,
        };
        if keeps_names {
            state.names_synced = state.names.clone();
        } else {
            state.names = state.names_synced.clone();
        }
        state.drop_unlinked();
        Self(Arc::clone(&self.0), state.generation)
    }

    /// Lets the next `calls` writes and syncs succeed, and fails all later ones.
    pub fn fail_after(&self, calls: u64) {
        self.0.lock().calls_left = Some(calls);
    }

    /// Sets whether syncs fail.
    pub fn fail_syncs(&self, fails: bool) {
        self.0.lock().sync_fails = fails;
    }

    /// Limits the total size of all files.
    pub fn set_capacity(&self, bytes: u64) {
        self.0.lock().capacity = Some(bytes);
    }

    /// Returns the number of writes and syncs so far.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.0.lock().calls
    }

    /// Returns the largest number of unsynced bytes in any one file.
    #[must_use]
    pub fn unsynced(&self) -> u64 {
        let state = self.0.lock();
        let pending =
            |file: &Contents| file.pending.iter().map(|(_, bytes)| bytes.len() as u64).sum();
        state.files.values().map(pending).max().unwrap_or(0)
    }

    /// Flips one bit of a file, synced or not. Returns `false` if the byte does not exist.
    #[must_use]
    pub fn flip_bit(&self, name: &str, offset: u64, bit: u8) -> bool {
        self.change(name, |bytes| {
            let target = usize::try_from(offset).ok().and_then(|offset| bytes.get_mut(offset));
            target.map(|byte| *byte ^= 1 << (bit & 7)).is_some()
        })
    }

    /// Truncates a file to `len` bytes. Returns `true` if it was longer.
    #[must_use]
    pub fn shorten(&self, name: &str, len: u64) -> bool {
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        self.change(name, |bytes| {
            let had_more = bytes.len() > len;
            bytes.truncate(len);
            had_more
        })
    }

    /// Returns the current contents of a file.
    #[must_use]
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.0.lock();
        let file = state.names.get(name)?;
        state.files.get(file).map(|file| file.current.clone())
    }

    /// Returns an independent copy of the files, without open handles or injected faults.
    #[must_use]
    pub fn fork(&self) -> Self {
        let state = self.0.lock();
        let copy = State {
            files: state.files.clone(),
            names: state.names.clone(),
            names_synced: state.names_synced.clone(),
            last_file_id: state.last_file_id,
            ..State::default()
        };
        Self(Arc::new(Mutex::new(copy)), 0)
    }

    fn change(&self, name: &str, change: impl Fn(&mut Vec<u8>) -> bool) -> bool {
        let mut guard = self.0.lock();
        let state = &mut *guard;
        let file = state.names.get(name).and_then(|file| state.files.get_mut(file));
        file.is_some_and(|file| {
            change(&mut file.synced);
            change(&mut file.current)
        })
    }

    /// Runs `f` on the state. Fails if a power cut has invalidated this handle.
    fn with_state<T>(&self, f: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.0.lock();
        if state.generation != self.1 {
            return Err(power_error());
        }
        f(&mut state)
    }

    fn file(&self, file: u64) -> Box<dyn DiskFile> {
        Box::new(SimFile { disk: self.clone(), file })
    }
}

impl Disk for SimDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let lookup = |state: &mut State| state.names.get(name).copied();
        let file = self.with_state(|state| lookup(state).ok_or(io::ErrorKind::NotFound.into()))?;
        Ok(self.file(file))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let file = self.with_state(|state| {
            state.count_call()?;
            state.last_file_id = state.last_file_id.saturating_add(1);
            state.files.insert(state.last_file_id, Contents::default());
            state.names.insert(name.to_owned(), state.last_file_id);
            Ok(state.last_file_id)
        })?;
        Ok(self.file(file))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.with_state(|state| Ok(state.names.keys().cloned().collect()))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.with_state(|state| {
            state.count_call()?;
            let file = state.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
            state.names.insert(to.to_owned(), file);
            Ok(())
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.with_state(|state| {
            state.count_call()?;
            state.names.remove(name).map(|_| ()).ok_or(io::ErrorKind::NotFound.into())
        })
    }

    fn sync_folder(&self) -> io::Result<()> {
        self.with_state(|state| {
            state.count_call()?;
            if state.sync_fails {
                return Err(io::Error::other("simulated failure of a sync"));
            }
            state.names_synced = state.names.clone();
            Ok(())
        })
    }

    fn place(&self, name: &str) -> String {
        format!("simulated/{name}")
    }

    fn is_blocking(&self) -> bool {
        false
    }
}

impl DiskFile for SimFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        self.disk.with_state(|state| {
            let result = state.count_call();
            let space = state.capacity.map(|max| max.saturating_sub(state.used_bytes()));
            let file = state.files.get_mut(&self.file).ok_or_else(power_error)?;
            let end = offset.saturating_add(bytes.len());
            let growth = end.saturating_sub(file.current.len()) as u64;
            if space.is_some_and(|space| growth > space) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            // A failed write may still take effect, but remains unsynced.
            overwrite(&mut file.current, offset, bytes);
            file.pending.push((offset, bytes.to_vec()));
            result
        })
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        self.disk.with_state(|state| {
            let file = state.files.get(&self.file).ok_or_else(power_error)?;
            let available = file.current.get(offset..).unwrap_or_default();
            let count = available.len().min(buffer.len());
            if let (Some(to), Some(from)) = (buffer.get_mut(..count), available.get(..count)) {
                to.copy_from_slice(from);
            }
            Ok(count)
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.with_state(|state| {
            state.count_call()?;
            if state.sync_fails {
                return Err(io::Error::other("simulated failure of a sync"));
            }
            let file = state.files.get_mut(&self.file).ok_or_else(power_error)?;
            for (offset, bytes) in std::mem::take(&mut file.pending) {
                overwrite(&mut file.synced, offset, &bytes);
            }
            Ok(())
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let old_len = self.len()?;
        let growth = usize::try_from(len.saturating_sub(old_len)).map_err(io::Error::other)?;
        if growth == 0 { Ok(()) } else { self.write_at(old_len, &vec![0; growth]) }
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.with_state(|state| {
            let file = state.files.get(&self.file).ok_or_else(power_error)?;
            Ok(file.current.len() as u64)
        })
    }
}
