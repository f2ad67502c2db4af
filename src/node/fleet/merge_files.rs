//! Writes the conflicts of a merge to files: keys as RDB, and everything else as text.
//!
//! Invariant: a file appears complete or not at all, and only its user can read it.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;

use crate::keyspace::Keyspace;
use crate::keyspace::merge::Item;

/// Writes `<stem>.rdb` and `<stem>.txt` as needed. Returns a text that names them. Blocks.
pub(super) fn save(stem: &Path, state: &Keyspace, items: &BTreeSet<Item>) -> io::Result<String> {
    let mut places = Vec::new();
    if items.iter().any(|item| matches!(item, Item::Key(..))) {
        let path = stem.with_added_extension("rdb");
        let is_meant =
            |database, key: &[u8]| items.contains(&Item::Key(database, key.to_vec().into()));
        write(&path, &mut state.snapshot().redis_file_of(&is_meant))?;
        let path = path.display();
        places.push(format!("Its values are in {path}, which `quorate serve --restore` opens"));
    }
    let mut lines = items.iter().filter_map(|item| state.line_of(item)).peekable();
    if lines.peek().is_some() {
        let path = stem.with_added_extension("txt");
        write(&path, &mut lines.map(|line| (line + "\n").into()))?;
        places.push(format!("Its claims, functions, users and settings are in {}", path.display()));
    }
    Ok(places.join(". "))
}

fn write(path: &Path, pieces: &mut dyn Iterator<Item = Bytes>) -> io::Result<()> {
    let (mut folder, mut options) = (DirBuilder::new(), OpenOptions::new());
    #[cfg(unix)]
    {
        std::os::unix::fs::DirBuilderExt::mode(&mut folder, 0o700);
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    }
    // A cleaner of temporary files may have removed the folder.
    path.parent().map_or(Ok(()), |parent| folder.recursive(true).create(parent))?;
    let unfinished = path.with_added_extension("part");
    let written = options.write(true).create_new(true).open(&unfinished).and_then(|mut file| {
        for piece in pieces {
            file.write_all(&piece)?;
        }
        file.sync_data()?;
        fs::rename(&unfinished, path)
    });
    if written.is_err() {
        // The first error is the one to report.
        let _left = fs::remove_file(&unfinished);
    }
    written
}
