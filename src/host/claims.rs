//! Claim files, `<incarnation id>.claim`: they let one of two processes continue alone while the
//! other does not answer.
//!
//! ```text
//! quorate 1 <LF> next <incarnation id> <LF> by <node id> <LF> other <node id> <LF>     then, before others get its state: shared <LF>
//! ```
//!
//! Creates, reads and removes them. Does not decide when to claim. Invariants: of several
//! simultaneous claims on one incarnation, one succeeds; a claim file is complete once it has its
//! name; it stays while the process against which it was made is alive.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use super::temp_file::{STALE_FILE_RETENTION, create_new};
use super::{Claim, Evidence};
use crate::ids::{FormationId, NodeId};

const EXTENSION: &str = "claim";
const FIRST_LINE: &str = "quorate 1";
const SHARED_LINE: &str = "shared";
/// The most bytes of a claim that are read.
const READ_BYTES_MAX: u64 = 512;

/// Where the claim over an incarnation is.
pub(super) fn path_of(folder: &Path, over: FormationId) -> PathBuf {
    folder.join(format!("{over}.{EXTENSION}"))
}

/// Makes a claim; tells whether there was none.
pub(super) fn create(path: &Path, folder: &Path, claim: &Claim) -> io::Result<bool> {
    let (temporary, mut file) = create_new(folder)?;
    let Claim { next, by, other, .. } = claim;
    let text = format!("{FIRST_LINE}\nnext {next}\nby {by}\nother {other}\n");
    // A link, unlike a new name, never takes the place of another file.
    let result = file.write_all(text.as_bytes()).and_then(|()| fs::hard_link(&temporary, path));
    // What cannot be removed is cleared away some day.
    let _ignored = fs::remove_file(&temporary);
    match result {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        result => result.map(|()| true),
    }
}

/// Reads a claim; none where there is none.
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

/// Notes in a claim that others may have the state of who made it. One that is gone has served its purpose.
pub(super) fn mark_shared(path: &Path) -> io::Result<()> {
    match OpenOptions::new().append(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        file => writeln!(file?, "{SHARED_LINE}"),
    }
}

/// Tells whether this is the name of a claim.
pub(super) fn is_claim(path: &Path) -> bool {
    let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
    path.extension().is_some_and(|ending| ending == EXTENSION)
        && name.parse::<FormationId>().is_ok()
}

/// Removes a claim whose time has come, unless the process lives that it was made against.
pub(super) fn remove_if_stale(
    path: &Path,
    evidence: impl Fn(NodeId) -> Evidence,
) -> io::Result<()> {
    // No process needs a file that is not a claim.
    let claim = read(path).ok().flatten();
    let is_needed = claim.is_some_and(|claim| evidence(claim.other) == Evidence::Alive);
    let age = fs::metadata(path)?.modified()?.elapsed().unwrap_or_default();
    if is_needed || age < STALE_FILE_RETENTION { Ok(()) } else { fs::remove_file(path) }
}

/// Makes the claims young that are still needed, so that sweepers of temporary files leave them alone.
pub(super) fn renew(folder: &Path, evidence: impl Fn(NodeId) -> Evidence) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if !is_claim(&path) {
            continue;
        }
        // One that was removed meanwhile, or is none, needs no care.
        if let Ok(Some(claim)) = read(&path)
            && evidence(claim.other) == Evidence::Alive
        {
            // The same bytes in the same place: what another process appends meanwhile stays.
            OpenOptions::new().write(true).open(&path)?.write_all(FIRST_LINE.as_bytes())?;
        }
    }
    Ok(())
}
