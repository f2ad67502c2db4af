//! Checks that golden bytes change only with a new feature level.
//!
//! Each level has a digest of the golden lines that it introduced. Other tests compare the code
//! with those lines. Invariant: a released level's digest never changes.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_data::command::Level;

/// The golden files. Lines after `# Level N` belong to level N; lines before any marker to level 2.
const FILES: &[&str] = &[
    "src/data/command/tests/golden.txt",
    "src/cluster/tests/golden.txt",
    "src/data/keyspace/tests/golden.txt",
    "src/data/keyspace/tests/golden_format_1.txt",
    "src/disk/log/tests/log.hex",
    "src/disk/log/tests/snapshot.hex",
];

const LEVEL_DIGESTS: &[(u16, u64)] = &[
    (2, 1_125_751_163_285_577_784),
    (3, 17_151_085_072_595_393_648),
    (4, 16_392_971_910_884_286_072),
    (5, 13_451_547_904_688_018_115),
    (6, 9_035_997_880_771_222_454),
];

/// FNV-1a over the lines of each level, without comments.
fn digests(files: &[String]) -> Vec<(u16, u64)> {
    let mut digests = BTreeMap::new();
    for file in files {
        let mut level = Level::V0_2.number();
        for line in file.lines().filter(|line| !line.is_empty()) {
            if let Some(number) = line.strip_prefix("# Level ") {
                level = number.parse().expect("a level is a number");
            } else if !line.starts_with('#') {
                let digest = digests.entry(level).or_insert(0xcbf2_9ce4_8422_2325_u64);
                let step =
                    |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
                *digest = line.bytes().fold(*digest, step);
            }
        }
    }
    digests.into_iter().collect()
}

#[test]
fn golden_bytes_change_only_with_a_new_level() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |file: &&str| std::fs::read_to_string(root.join(file)).unwrap();
    let actual = digests(&FILES.iter().map(read).collect::<Vec<_>>());
    assert_eq!(
        actual, LEVEL_DIGESTS,
        "older nodes must read these bytes: put new ones under a new level"
    );
    assert_eq!(actual.last().map(|(level, _)| Level::new(*level)), Some(Level::NEWEST));
}

#[test]
fn a_changed_line_changes_the_digest_of_its_level_alone() {
    let digest = |text: &str| digests(&[text.to_owned()]);
    let before = digest("a\n# Level 3\nb\n");
    let after = digest("# A comment\na\n# Level 3\nb\nc\n");
    assert_eq!(before[0], after[0]);
    assert_ne!(before[1], after[1]);
}
