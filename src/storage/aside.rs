//! Renames the log and snapshot files of a data folder, so that its node can begin empty without
//! deleting them.
//!
//! Invariant: after a power cut, the next start finds all of the old files in place, or none.

use std::io;

use super::disk::Disk;
use super::error::Error;

/// Exists while the files are being renamed.
const MARKER: &str = "yielding";
const PREFIX: &str = "yielded-";

/// Sets the log and snapshot files aside, replacing those from an earlier call.
pub(super) fn begin(disk: &dyn Disk) -> Result<(), Error> {
    let create_marker = || {
        let names = disk.list()?;
        names.iter().filter(|it| it.starts_with(PREFIX)).try_for_each(|it| disk.remove(it))?;
        disk.create(MARKER)?;
        disk.sync_folder()
    };
    create_marker().map_err(Error::io(disk.place(""), "set its files aside"))?;
    finish(disk)
}

/// Completes an interrupted [`begin`], if there was one.
pub(crate) fn finish(disk: &dyn Disk) -> Result<(), Error> {
    let names = disk.list().map_err(Error::io(disk.place(""), "list the folder"))?;
    if !names.iter().any(|it| it == MARKER) {
        return Ok(());
    }
    let rename = || -> io::Result<()> {
        for name in names.iter().filter(|it| it.starts_with("log-") || it.starts_with("snapshot-"))
        {
            disk.rename(name, &format!("{PREFIX}{name}"))?;
        }
        // The renames must be durable before the marker disappears.
        disk.sync_folder()?;
        disk.remove(MARKER)?;
        disk.sync_folder()
    };
    rename().map_err(Error::io(disk.place(""), "set its files aside"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::SimDisk;

    #[test]
    fn finish_only_completes_an_interrupted_move() {
        let disk = SimDisk::new();
        let names = ["snapshot-1", "yielded-log-1"];
        names.iter().for_each(|name| drop(disk.create(name).unwrap()));
        finish(&disk).unwrap();
        assert_eq!(disk.list().unwrap(), names);
        disk.create(MARKER).unwrap();
        finish(&disk).unwrap();
        assert_eq!(disk.list().unwrap(), ["yielded-log-1", "yielded-snapshot-1"]);
    }
}
