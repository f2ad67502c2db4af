//! Rebuilds a state from journals.
//!
//! Chooses the newest journal, and changes no file. Invariants: a later epoch beats a longer log;
//! unreadable data is an error, except for a torn last entry and for entries that a power cut left
//! unsynced.

use bytes::Bytes;

use super::Error;
use super::journal_files::JournalName;
use super::place::MeetingPlace;
use crate::codec;
use crate::command::{Entry, Level};
use crate::consensus::{Backup, Reach};
use crate::host::Place;
use crate::keyspace::Limits;
use crate::storage::{self, BackupFile};

/// Reads the journals in one folder. All its functions block.
#[derive(Clone, Debug)]
pub(super) struct Reader {
    pub(super) place: MeetingPlace,
    pub(super) locks: Place,
}

/// Where a journal ends.
#[derive(Debug)]
pub(super) struct End {
    pub(super) name: JournalName,
    pub(super) epoch: u64,
    pub(super) index: u64,
    /// None if it has only a base.
    entry: Option<Entry>,
}

impl Reader {
    /// Finds the journal that reaches furthest in the last epoch. Those of an epoch before `least` do not count.
    pub(super) fn newest(
        &self,
        journals: &[JournalName],
        least: u64,
    ) -> Result<Option<End>, Error> {
        let epochs: Vec<_> = journals.iter().map(|name| self.place.epoch_of(*name)).collect();
        let epoch = epochs.iter().flatten().copied().fold(least, u64::max);
        let mut newest: Option<End> = None;
        // One of release 0.2.0 may be of any epoch, so its index decides.
        for (name, _) in
            journals.iter().zip(epochs).filter(|(_, of)| of.is_none_or(|of| of == epoch))
        {
            let mut last = None;
            let first = self.entries(*name, |index, entry| last = Some((index, entry)))?;
            let (index, entry) = last.map_or((first, None), |(index, entry)| (index, Some(entry)));
            if newest.as_ref().is_none_or(|newest| newest.index <= index) {
                newest = Some(End { name: *name, epoch, index, entry });
            }
        }
        Ok(newest)
    }

    /// Finds the newest journal if it has more than a node.
    pub(super) fn beyond(
        &self,
        journals: &[JournalName],
        own: &Reach,
    ) -> Result<Option<End>, Error> {
        let has_more = |end: &End| end.epoch > own.epoch || !own.has(end.index, end.entry.as_ref());
        Ok(self.newest(journals, own.epoch)?.filter(has_more))
    }

    /// Gives the state at the end of a journal, with its sessions.
    pub(super) fn replay(&self, name: JournalName, limits: Limits) -> Result<Backup, Error> {
        let base = self.place.path().join(name.base());
        let state = Backup::read_with_sessions(&base, limits);
        let mut state = state.map_err(|error| Error::unreadable(&base, &error))?;
        self.entries(name, |index, entry| state.apply(index, &entry))?;
        Ok(state)
    }

    /// Hands over each entry of a journal. Gives the index of its base.
    fn entries(&self, name: JournalName, mut take: impl FnMut(u64, Entry)) -> Result<u64, Error> {
        let path = self.place.path().join(name.entries());
        let file = BackupFile::open_appended(&path);
        let mut first = None;
        for piece in file.map_err(|error| Error::unreadable(&path, &error))? {
            let piece = match piece {
                Err(error @ storage::Error::Damaged { .. })
                    if self.locks.is_of_earlier_boot(name.node) =>
                {
                    tracing::warn!(%error, "the machine went down before the journal was on its disk; later writes are lost");
                    break;
                }
                piece => piece.map_err(|error| Error::unreadable(&path, &error))?,
            };
            if first.is_none() {
                let index = codec::decode(&piece);
                first = Some(index.map_err(|error| Error::unreadable(&path, &error))?);
            } else {
                let (index, entry) =
                    decode(&piece).map_err(|why| Error::unreadable(&path, &why))?;
                take(index, entry);
            }
        }
        Ok(first.unwrap_or_default())
    }
}

/// Decodes an entry whose checksum fits.
fn decode(piece: &Bytes) -> Result<(u64, Entry), String> {
    let (version, newest) = (env!("CARGO_PKG_VERSION"), Level::NEWEST);
    let (index, entry): (u64, Entry) = codec::decode(piece).map_err(|error| {
        format!("it has an entry that quorate {version} does not know ({error})")
    })?;
    match entry.raises_to() {
        Some(level) if level > newest => Err(format!(
            "entry {index} raises the feature level to {level}, and quorate {version} supports levels up to {newest}"
        )),
        Some(_) | None => Ok((index, entry)),
    }
}
