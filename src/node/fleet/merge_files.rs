//! Writes the changes that could not be merged after a split brain to files for the operator:
//! values as RDB, and everything else as text.
//!
//! Invariant: a file appears complete or not at all, and only its user can read it.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_data::keyspace::Keyspace;
use quorate_data::keyspace::merge::Item;

const LISTED_MAX: usize = 5;

/// The changes that a merge has not carried over.
pub(super) struct Unmerged {
    /// The state of the side that has yielded.
    pub(super) state: Keyspace,
    pub(super) conflicts: OrdSet<Item>,
    /// The undone deletions, and whether each is certain.
    pub(super) undone: OrdMap<Item, bool>,
}

/// Returns a clause that counts `items` and names the first few, or nothing if there are none.
fn clause<'a>(items: impl Iterator<Item = &'a Item> + Clone, what: &str) -> String {
    let names: Vec<_> = items.clone().take(LISTED_MAX).map(Item::to_string).collect();
    match items.count() {
        0 => String::new(),
        count => format!(", and {count} {what}, such as {}", names.join(", ")),
    }
}

impl Unmerged {
    /// Returns the end of the sentence that reports the merge.
    pub(super) fn summary(&self) -> String {
        let undone = |is_certain| {
            self.undone.iter().filter(move |(_, it)| **it == is_certain).map(|(item, _)| item)
        };
        clause(self.conflicts.iter(), "conflict")
            + &clause(undone(true), "deletions are undone")
            + &clause(undone(false), "items exist that one side may have deleted")
    }

    /// Writes `<stem>.rdb` and `<stem>.txt` as needed. Returns a text that names them. Blocks.
    ///
    /// The first has the yielding side's values of the conflicting keys. The second has commands
    /// for `redis-cli`: every undone deletion, and the conflicting users, function libraries and
    /// settings. Claims appear as comments, and so does a deletion that is not certain, which
    /// begins with `# perhaps:`.
    pub(super) fn save(&self, stem: &Path) -> io::Result<String> {
        let Self { state, conflicts, undone } = self;
        let mut locations = Vec::new();
        if conflicts.iter().any(|item| matches!(item, Item::Key(..))) {
            let path = stem.with_added_extension("rdb");
            let is_conflict = |database, key: &[u8]| {
                conflicts.contains(&Item::Key(database, key.to_vec().into()))
            };
            write_atomically(&path, &mut state.snapshot().redis_file_of(&is_conflict))?;
            let path = path.display();
            locations
                .push(format!("Its values are in {path}, which `quorate serve --restore` opens"));
        }
        let deletions = undone.iter().map(|(item, is_certain)| item.deletion_line(*is_certain));
        let changes = conflicts.iter().filter_map(|item| state.cli_line(item));
        let mut lines = changes.chain(deletions).peekable();
        if lines.peek().is_some() {
            let path = stem.with_added_extension("txt");
            write_atomically(&path, &mut lines.map(|line| (line + "\n").into()))?;
            let path = path.display();
            locations.push(format!(
                "Its deletions, claims, functions, users and settings are in {path}"
            ));
        }
        Ok(locations.join(". "))
    }
}

fn write_atomically(path: &Path, chunks: &mut dyn Iterator<Item = Bytes>) -> io::Result<()> {
    let mut folder = DirBuilder::new();
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    {
        std::os::unix::fs::DirBuilderExt::mode(&mut folder, 0o700);
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    }
    // A cleaner of temporary files may have removed the folder.
    path.parent().map_or(Ok(()), |parent| folder.recursive(true).create(parent))?;
    let temp_path = path.with_added_extension("part");
    let mut file = options.write(true).create_new(true).open(&temp_path)?;
    let write = || {
        for chunk in chunks {
            file.write_all(&chunk)?;
        }
        file.sync_data()?;
        drop(file);
        fs::rename(&temp_path, path)
    };
    let result = write();
    if result.is_err() {
        // The first error is the one to report.
        let _ignored = fs::remove_file(&temp_path);
    }
    result
}
