//! Cuts the power, or fails the disk, at every call to the disk.
//!
//! Afterwards the log must open, and hold exactly the acknowledged batches, plus at most the one in
//! flight.

use super::super::Survival;
use super::*;

/// Asserts that the log reopens with all acknowledged batches and accepts more.
fn assert_recovers(disk: &SimDisk, acknowledged: usize, context: &str) {
    let (mut wal, recovered) = open(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
    let actual = Model::from_recovered(&recovered);
    let fits = [Some(&STATES[acknowledged]), STATES.get(acknowledged + 1)].contains(&Some(&actual));
    assert!(fits, "{context}: {acknowledged} batches acknowledged, found {actual:?}");
    let next = recovered.entries.last().map(|(index, _)| *index);
    let next = next.max(recovered.purged.map(|(index, _)| index)).map_or(0, |last| last + 1);
    let more = vec![entry(next, 600)];
    wal.write(std::iter::once(&more)).unwrap();
    drop(wal);
    let (_, recovered) = open(disk).unwrap_or_else(|error| panic!("{context}, again: {error}"));
    assert_eq!(recovered.entries.last().map(|(index, _)| *index), Some(next), "{context}");
    assert_eq!(recovered.torn, None, "{context}");
}

/// Returns the power-cut outcomes to test for `unsynced` pending bytes.
fn survivals(call: u64, unsynced: u64) -> Vec<Survival> {
    // Cut at every sector boundary, and at selected offsets within sectors.
    let sectors = (1..=unsynced / 512).map(|sector| sector * 512);
    let bytes = [1, 8, 20, 24, 300, 499, 507, 508, 510, 511, 513, 1_023, 1_500];
    let prefixes = sectors.chain(bytes).filter(|bytes| *bytes < unsynced).map(Survival::Prefix);
    let random =
        (0..if unsynced > 512 { 8 } else { 2 }).map(|seed| Survival::Sectors(call * 100 + seed));
    prefixes.chain(random).chain([Survival::Nothing, Survival::Everything]).collect()
}

fn workload_calls() -> u64 {
    let disk = SimDisk::new();
    run(&disk);
    disk.calls()
}

#[test]
fn acknowledged_writes_survive_a_power_cut_at_any_call() {
    for call in 0..=workload_calls() {
        let disk = SimDisk::new();
        disk.fail_after(call);
        let acknowledged = run(&disk);
        for survival in survivals(call, disk.unsynced()) {
            let disk = disk.fork().power_cut(survival);
            assert_recovers(
                &disk,
                acknowledged,
                &format!("power cut at call {call}, {survival:?}"),
            );
        }
    }
}

#[test]
fn acknowledged_writes_survive_a_power_cut_during_recovery() {
    for call in (0..=workload_calls()).step_by(3) {
        let disk = SimDisk::new();
        disk.fail_after(call);
        let acknowledged = run(&disk);
        let disk = disk.power_cut(Survival::Sectors(call));
        for retry_call in 0..8 {
            let disk = disk.fork().power_cut(Survival::Nothing);
            disk.fail_after(retry_call);
            let _refused = open(&disk);
            for survival in [Survival::Nothing, Survival::Everything, Survival::Sectors(retry_call)]
            {
                let disk = disk.fork().power_cut(survival);
                assert_recovers(
                    &disk,
                    acknowledged,
                    &format!("call {call}, then {retry_call}, {survival:?}"),
                );
            }
        }
    }
}

#[test]
fn nothing_is_written_after_a_failure() {
    for call in 0..workload_calls() {
        let disk = SimDisk::new();
        disk.fail_after(call);
        let Ok((mut wal, _)) = open(&disk) else { continue };
        let mut failure = None;
        for batch in workload() {
            match (wal.write(std::iter::once(&batch)), &failure) {
                (Ok(()), None) => {}
                (Err(error), None) => {
                    let text = error.to_string();
                    assert!(text.starts_with("simulated/") && text.contains("cannot"), "{text}");
                    failure = Some(text);
                }
                (Err(error), Some(first)) => assert_eq!(&error.to_string(), first),
                (Ok(()), Some(first)) => panic!("written after {first}"),
            }
        }
        assert!(failure.is_some(), "call {call}");
        let calls = disk.calls();
        wal.write(std::iter::once(&vec![entry(99, 1)])).unwrap_err();
        assert_eq!(disk.calls(), calls, "the disk is left alone");
    }
}

#[test]
fn sync_failure_is_sticky_and_a_full_disk_names_its_file() {
    let disk = SimDisk::new();
    let (mut wal, _) = open(&disk).unwrap();
    disk.fail_syncs(true);
    let error = wal.write(std::iter::once(&vec![entry(1, 1)])).unwrap_err().to_string();
    assert!(error.contains("log-0000000000000001: cannot sync it"), "{error}");
    disk.fail_syncs(false);
    assert_eq!(wal.write(std::iter::once(&vec![entry(1, 1)])).unwrap_err().to_string(), error);

    for capacity in (0..60_000).step_by(1_500) {
        let disk = SimDisk::new();
        disk.set_capacity(capacity);
        let acknowledged = run(&disk);
        let disk = disk.fork();
        let context = format!("{capacity} bytes");
        assert_recovers(&disk.power_cut(Survival::Nothing), acknowledged, &context);
        if acknowledged < workload().len() {
            let full = SimDisk::new();
            full.set_capacity(capacity);
            let Ok((mut wal, _)) = open(&full) else { continue };
            let failed =
                workload().iter().find_map(|batch| wal.write(std::iter::once(batch)).err());
            let text = failed.unwrap().to_string();
            assert!(text.contains("log-") && text.contains("no storage space"), "{text}");
        }
    }
}
