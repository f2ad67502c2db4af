//! Golden bytes of the log and snapshot formats, which must stay readable.
//!
//! A change of these bytes needs a new format version.

use super::super::{SnapshotFile, SnapshotWriter};
use super::*;

const LOG: &str = include_str!("log.hex");
const SNAPSHOT: &str = include_str!("snapshot.hex");

/// Formats a hex dump of 16 bytes per line, omitting repeated lines of zeros.
fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    let mut before: Option<&[u8]> = None;
    for (index, line) in bytes.chunks(16).enumerate() {
        let is_repeat = before == Some(line) && line.iter().all(|byte| *byte == 0);
        if !is_repeat {
            let digits: String = line.iter().map(|byte| format!("{byte:02x}")).collect();
            text.push_str(&format!("{:04x} {digits}\n", index * 16));
        }
        before = Some(line);
    }
    text
}

#[test]
fn a_log_has_the_golden_bytes() {
    let disk = SimDisk::new();
    let (mut wal, _) = open(&disk).unwrap();
    let one_of_each = vec![
        Write::Set { slot: 1, value: text("vote") },
        Write::Entry { index: 7, entry: text("seven") },
        Write::Entry { index: 8, entry: text("eight") },
        Write::Truncate { from: 8 },
        Write::Purge { index: 6, id: text("six") },
    ];
    wal.write(std::iter::once(&one_of_each)).unwrap();
    let actual = hex(&disk.contents("log-0000000000000001").unwrap());
    assert_eq!(actual, LOG, "{actual}");
}

#[test]
fn a_snapshot_has_the_golden_bytes() {
    let disk = SimDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut writer = SnapshotWriter::create(shared, 1, text("head")).unwrap();
    writer.put(b"first").unwrap();
    writer.put(b"").unwrap();
    writer.finish(2).unwrap();
    let actual = hex(&disk.contents("snapshot-0000000000000002").unwrap());
    assert_eq!(actual, SNAPSHOT, "{actual}");
    assert_eq!(SnapshotFile::newest(&disk).unwrap().unwrap().contents().count(), 3);
}
