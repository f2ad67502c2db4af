//! Renames the log and snapshot files of a data folder, so that its node can begin empty without
//! deleting them.
//!
//! Invariant: after a power cut, the next start finds all of the old files in place, or none.

use std::io;

use super::disk::Disk;
use super::error::Error;
use super::series::{SEGMENTS, SNAPSHOTS, Series, name_is_taken};

/// An empty file that exists while the others are being renamed.
const MARKER: &str = "yielding";
pub(super) const PREFIX: &str = "yielded-";

fn series_of(name: &str) -> Option<Series> {
    [SEGMENTS, SNAPSHOTS].into_iter().find(|it| it.number(name).is_some())
}

/// Sets the log and snapshot files aside, replacing those from an earlier call.
pub(super) fn begin(disk: &dyn Disk) -> Result<(), Error> {
    let create_marker = || {
        let names = disk.list()?;
        if names.iter().any(|it| it == MARKER) && !disk.open(MARKER)?.is_empty()? {
            return Err(name_is_taken(MARKER));
        }
        for name in &names {
            if let Some(series) = name.strip_prefix(PREFIX).and_then(series_of) {
                series.remove(disk, name)?;
            }
        }
        disk.create(MARKER)?;
        disk.sync_folder()
    };
    create_marker().map_err(Error::io(disk.place(""), "set its files aside"))?;
    finish(disk)
}

/// Completes an interrupted `begin`, if there was one.
pub fn finish(disk: &dyn Disk) -> Result<(), Error> {
    let names = disk.list().map_err(Error::io(disk.place(""), "list the folder"))?;
    if !names.iter().any(|it| it == MARKER) {
        return Ok(());
    }
    let rename = || -> io::Result<()> {
        if !disk.open(MARKER)?.is_empty()? {
            return Ok(());
        }
        for name in &names {
            if let Some(series) = series_of(name)
                && series.includes(disk, name)?
            {
                let new_name = format!("{PREFIX}{name}");
                series.check_replaceable(disk, &new_name)?;
                disk.rename(name, &new_name)?;
            }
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
    use crate::log::SimDisk;

    #[test]
    fn finish_only_completes_an_interrupted_move() {
        let disk = SimDisk::new();
        let names = ["snapshot-0000000000000001", "yielded-log-0000000000000001"];
        names.iter().for_each(|name| drop(disk.create(name).unwrap()));
        finish(&disk).unwrap();
        assert_eq!(disk.list().unwrap(), names);
        disk.create(MARKER).unwrap();
        finish(&disk).unwrap();
        assert_eq!(
            disk.list().unwrap(),
            ["yielded-log-0000000000000001", "yielded-snapshot-0000000000000001"]
        );
    }

    #[test]
    fn other_files_are_neither_set_aside_nor_removed() {
        let disk = SimDisk::new();
        let write = |name: &str| disk.create(name).unwrap().write_at(0, b"the user's").unwrap();
        let names = [
            "log-2026",
            "log-2026030112000000",
            "snapshot-1.png",
            "yielded-crops.csv",
            "yielded-log-0000000000000001",
        ];
        names.into_iter().for_each(write);
        begin(&disk).unwrap();
        assert_eq!(disk.list().unwrap(), names);

        write(MARKER);
        disk.create("log-0000000000000002").unwrap();
        let before = disk.list().unwrap();
        finish(&disk).unwrap();
        assert!(begin(&disk).unwrap_err().to_string().contains("move it out of the folder"));
        assert_eq!(disk.list().unwrap(), before);
    }
}
