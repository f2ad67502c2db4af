//! Flipped bits, truncated files and missing files.
//!
//! Damage must give an error with file and offset, never other data. The exception is lost sectors
//! at the very end of the log, which look like a power cut.

use super::*;

/// Batches without purges, so that several segments stay.
fn batches() -> Vec<Vec<Write<Bytes>>> {
    let no_purge =
        |batch: &Vec<Write<Bytes>>| !batch.iter().any(|w| matches!(w, Write::Purge { .. }));
    workload().into_iter().filter(no_purge).take(10).collect()
}

/// Returns a disk with a fully synced log of several segments.
fn intact_disk() -> SimDisk {
    let disk = SimDisk::new();
    let (mut wal, _) = open(&disk).unwrap();
    for batch in batches() {
        wal.write(std::iter::once(&batch)).unwrap();
    }
    disk
}

fn segment_names(disk: &SimDisk) -> Vec<String> {
    disk.list().unwrap().into_iter().filter(|name| name.starts_with("log-")).collect()
}

#[test]
fn flipped_bit_is_reported_or_harmless() {
    let disk = intact_disk();
    let expected = Model::from_recovered(&open(&disk.fork()).unwrap().1);
    assert!(segment_names(&disk).len() > 2);
    let mut detected = 0;
    for name in segment_names(&disk) {
        let contents = disk.contents(&name).unwrap();
        for offset in (0..contents.len() as u64)
            .filter(|offset| offset % 61 == 0 || offset % 2_560 >= 2_048 + 496)
        {
            let bit = u8::try_from(offset % 8).unwrap();
            let damaged = disk.fork();
            assert!(damaged.flip_bit(&name, offset, bit));
            match open(&damaged) {
                Err(Error::Damaged { place, offset: reported, .. }) => {
                    assert_eq!(place, format!("simulated/{name}"));
                    assert!(
                        offset / 512 == reported / 512 || reported == 0,
                        "{name} at {offset}: told {reported}"
                    );
                    detected += 1;
                }
                Err(Error::Version { found: version, .. }) => {
                    assert!(version != 1 && (8..12).contains(&offset));
                }
                Err(error) => panic!("{name} at {offset}: {error}"),
                // The bit was in unused space.
                Ok((_, recovered)) => {
                    assert_eq!(Model::from_recovered(&recovered), expected, "{name} at {offset}")
                }
            }
        }
    }
    assert!(detected > 300, "{detected}");
}

#[test]
fn lost_sector_is_damage_unless_in_the_last_frame() {
    let disk = intact_disk();
    let mut without_last = Model::new();
    batches().iter().rev().skip(1).rev().for_each(|batch| without_last.apply(batch));
    let names = segment_names(&disk);
    for name in &names {
        let contents = disk.contents(name).unwrap();
        let written: Vec<_> = (0..contents.len() / 512)
            .filter(|s| contents[s * 512..][..512].iter().any(|b| *b > 0))
            .collect();
        for sector in &written {
            let damaged = disk.fork();
            for (offset, byte) in contents[sector * 512..][..512].iter().enumerate() {
                for bit in (0..8).filter(|bit| byte >> bit & 1 == 1) {
                    assert!(damaged.flip_bit(name, (sector * 512 + offset) as u64, bit));
                }
            }
            match open(&damaged) {
                Err(error) => assert!(error.to_string().contains("log-"), "{error}"),
                // In the last frame this looks like a torn write, so only that frame is lost.
                Ok((_, recovered)) => {
                    assert_eq!(Some(name), names.last(), "sector {sector} of {name}");
                    assert_eq!(
                        Model::from_recovered(&recovered),
                        without_last,
                        "sector {sector} of {name}"
                    );
                }
            }
        }
    }
}

#[test]
fn truncated_or_missing_segment_is_named_in_the_error() {
    let disk = intact_disk();
    let names = segment_names(&disk);
    let (last, others) = names.split_last().unwrap();
    for name in others {
        for len in (0..disk.contents(name).unwrap().len() as u64).step_by(512).take(5) {
            let cut = disk.fork();
            assert!(cut.shorten(name, len));
            let error = open(&cut).unwrap_err().to_string();
            assert!(error.contains("log-"), "{error}");
        }
        let gone = disk.fork();
        gone.remove(name).unwrap();
        let error = open(&gone).unwrap_err();
        assert!(matches!(&error, Error::Missing { place, .. } if place.ends_with(name)), "{error}");
    }
    let gone = disk.fork();
    gone.remove(last).unwrap();
    let error = open(&gone).unwrap_err();
    assert!(matches!(&error, Error::Missing { place, .. } if place.ends_with(last)), "{error}");
}

#[test]
fn another_version_is_refused_with_both_numbers() {
    let disk = intact_disk();
    let first = segment_names(&disk).remove(0);
    assert!(disk.flip_bit(&first, 8, 1));
    let error = open(&disk).unwrap_err().to_string();
    let expected = format!("simulated/{first}: format version 3, this program reads version 1");
    assert_eq!(error, expected);
}
