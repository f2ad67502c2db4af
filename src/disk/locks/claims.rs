//! Claim files, `<formation id>.claim`, let one of two processes continue without the other. The
//! process that creates the file may replace that formation (one unbroken Raft history) with its
//! own. These files are unrelated to the claims of the public API.
//!
//! ```text
//! quorate 1 <LF> next <formation id> <LF> by <node id> <LF> other <node id> <LF>     then, before others get its state: shared <LF>
//! ```
//!
//! Invariants: exactly one of several concurrent claims on a formation succeeds. A claim file is
//! complete once it has its name, and stays while the excluded process is alive.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use quorate_base::ids::{FormationId, NodeId};

use super::temp_file::{STALE_FILE_RETENTION, create_new};
use super::{Claim, Evidence, is_own_file, is_own_text};

const EXTENSION: &str = "claim";
const FIRST_LINE: &str = "quorate 1";
const SHARED_LINE: &str = "shared";
const READ_BYTES_MAX: u64 = 512;

pub(super) fn path_of(folder: &Path, over: FormationId) -> PathBuf {
    folder.join(format!("{over}.{EXTENSION}"))
}

/// Creates a claim file. Returns `false` if one already exists.
pub(super) fn create(path: &Path, folder: &Path, claim: &Claim) -> io::Result<bool> {
    let (temporary, mut file) = create_new(folder)?;
    let Claim { next, by, other, .. } = claim;
    let text = format!("{FIRST_LINE}\nnext {next}\nby {by}\nother {other}\n");
    // Unlike a rename, a hard link fails if the target exists, so only one claimant wins.
    let result = file.write_all(text.as_bytes()).and_then(|()| fs::hard_link(&temporary, path));
    // Best effort: a later sweep removes leftovers.
    let _ignored = fs::remove_file(&temporary);
    match result {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        result => result.map(|()| true),
    }
}

/// Returns `None` if the file does not exist.
pub(super) fn read(path: &Path) -> io::Result<Option<Claim>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut text = String::new();
    file.take(READ_BYTES_MAX).read_to_string(&mut text)?;
    let invalid = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{} is not a claim file", path.display()),
        )
    };
    parse(&text).map(Some).ok_or_else(invalid)
}

fn parse(text: &str) -> Option<Claim> {
    let rest = text.strip_prefix(FIRST_LINE)?.strip_prefix('\n')?;
    let field = |key: &str| {
        let mut pairs = rest.lines().filter_map(|line| line.split_once(' '));
        pairs.find(|(name, _)| *name == key).map(|(_, value)| value)
    };
    Some(Claim {
        next: field("next")?.parse().ok()?,
        by: field("by")?.parse().ok()?,
        other: field("other")?.parse().ok()?,
        is_shared: rest.lines().any(|line| line == SHARED_LINE),
    })
}

/// Records that other nodes may hold the claimant's state. Does nothing if the file has been
/// removed.
pub(super) fn mark_shared(path: &Path) -> io::Result<()> {
    match OpenOptions::new().append(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        file => writeln!(file?, "{SHARED_LINE}"),
    }
}

pub(super) fn is_claim(path: &Path) -> bool {
    let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
    path.extension().is_some_and(|ending| ending == EXTENSION)
        && name.parse::<FormationId>().is_ok()
}

/// Removes an old claim, unless the excluded process is still alive.
pub(super) fn remove_if_stale(
    path: &Path,
    evidence: impl Fn(NodeId) -> Evidence,
) -> io::Result<()> {
    if !is_own_file(path, &is_own_text) {
        return Ok(());
    }
    // An invalid file counts as unneeded.
    let claim = read(path).ok().flatten();
    let is_needed = claim.is_some_and(|claim| evidence(claim.other) == Evidence::Alive);
    let age = fs::metadata(path)?.modified()?.elapsed().unwrap_or_default();
    if is_needed || age < STALE_FILE_RETENTION { Ok(()) } else { fs::remove_file(path) }
}

/// Touches the claims still in use, so that cleaners of temporary files keep them.
pub(super) fn renew(folder: &Path, evidence: impl Fn(NodeId) -> Evidence) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if !is_claim(&path) {
            continue;
        }
        // Skip files that are invalid or were removed concurrently.
        if let Ok(Some(claim)) = read(&path)
            && evidence(claim.other) == Evidence::Alive
        {
            // Rewriting identical bytes in place preserves a concurrent append.
            OpenOptions::new().write(true).open(&path)?.write_all(FIRST_LINE.as_bytes())?;
        }
    }
    Ok(())
}
