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
    let mut locations = Vec::new();
    if items.iter().any(|item| matches!(item, Item::Key(..))) {
        let path = stem.with_added_extension("rdb");
        let is_conflict =
            |database, key: &[u8]| items.contains(&Item::Key(database, key.to_vec().into()));
        write_atomically(&path, &mut state.snapshot().redis_file_of(&is_conflict))?;
        let path = path.display();
        locations.push(format!("Its values are in {path}, which `quorate serve --restore` opens"));
    }
    let mut lines = items.iter().filter_map(|item| state.cli_line(item)).peekable();
    if lines.peek().is_some() {
        let path = stem.with_added_extension("txt");
        write_atomically(&path, &mut lines.map(|line| (line + "\n").into()))?;
        locations
            .push(format!("Its claims, functions, users and settings are in {}", path.display()));
    }
    Ok(locations.join(". "))
}

fn write_atomically(path: &Path, chunks: &mut dyn Iterator<Item = Bytes>) -> io::Result<()> {
    let (mut folder, mut options) = (DirBuilder::new(), OpenOptions::new());
    #[cfg(unix)]
    {
        std::os::unix::fs::DirBuilderExt::mode(&mut folder, 0o700);
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    }
    // A cleaner of temporary files may have removed the folder.
    path.parent().map_or(Ok(()), |parent| folder.recursive(true).create(parent))?;
    let temp_path = path.with_added_extension("part");
    let result = options.write(true).create_new(true).open(&temp_path).and_then(|mut file| {
        for chunk in chunks {
            file.write_all(&chunk)?;
        }
        file.sync_data()?;
        fs::rename(&temp_path, path)
    });
    if result.is_err() {
        // The first error is the one to report.
        let _ignored = fs::remove_file(&temp_path);
    }
    result
}
