//! Tests of the lock files, and the same tests on the host in memory.
//!
//! No test waits.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use super::*;

fn node(number: u64) -> NodeId {
    NodeId::from_random(number)
}

const DEAD: Evidence = Evidence::Dead { is_durable: false };

#[track_caller]
fn check_life_and_death(place: &Place) {
    let one = place.hold(node(1), false).unwrap();
    let two = place.hold(node(2), true).unwrap();
    assert_eq!((one.evidence(node(2)), two.evidence(node(1))), (Evidence::Alive, Evidence::Alive));
    assert_eq!(one.evidence(node(1)), Evidence::Alive, "also of itself");
    assert!(place.is_held(node(2)).unwrap() && !place.is_held(node(3)).unwrap());
    assert_eq!(one.evidence(node(3)), Evidence::Unknown);
    assert!(matches!(place.hold(node(2), true), Err(Error::Held { .. })));
    drop(two);
    assert!(!place.is_held(node(2)).unwrap());
    assert_eq!(one.evidence(node(2)), Evidence::Dead { is_durable: true });
    let again = place.hold(node(2), true).unwrap();
    assert_eq!(one.evidence(node(2)), Evidence::Alive, "the same id, another process");
    again.release(false);
    assert_eq!(one.evidence(node(2)), Evidence::Dead { is_durable: true });
    let three = place.hold(node(3), false).unwrap();
    three.release(true);
    assert_eq!(one.evidence(node(3)), Evidence::Unknown);
    drop(three);
    assert_eq!(one.evidence(node(3)), Evidence::Unknown);
}

#[test]
fn life_and_death_are_seen_by_files_and_in_memory_alike() {
    let folder = tempfile::tempdir().unwrap();
    check_life_and_death(&Place::Folder(folder.path().join("locks")));
    check_life_and_death(&Place::Memory(MemoryHost::default()));
}

#[test]
fn nowhere_knows_nothing() {
    let host = Place::Nowhere.hold(node(1), false).unwrap();
    assert_eq!(host.evidence(node(1)), Evidence::Unknown);
}

#[test]
fn many_judges_do_not_take_each_other_for_the_living() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let judge = place.hold(node(1), false).unwrap();
    drop(place.hold(node(2), false).unwrap());
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..500).for_each(|_| assert_eq!(judge.evidence(node(2)), DEAD)));
        }
    });
}

#[test]
fn a_start_is_never_taken_for_a_death() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let judge = place.hold(node(1), false).unwrap();
    std::thread::scope(|scope| {
        let starts = scope.spawn(|| {
            let starts = (2..300).map(|number| place.hold(node(number), false).unwrap());
            starts.collect::<Vec<_>>()
        });
        while !starts.is_finished() {
            for number in 2..300 {
                assert!(!matches!(judge.evidence(node(number)), Evidence::Dead { .. }));
            }
        }
    });
}

fn formation(draw: u64) -> FormationId {
    FormationId::first(draw)
}

#[track_caller]
fn check_claims(place: &Place) {
    let hold = |number| place.hold(node(number), false).unwrap();
    let (one, two, kept) = (hold(1), hold(2), place.hold(node(3), true).unwrap());
    assert!(one.is_in_memory(node(2)) && !one.is_in_memory(node(3)) && !one.is_in_memory(node(9)));
    let (over, next) = (formation(7), formation(7).next(8));
    assert_eq!(one.claim_over(over).unwrap(), None);
    assert!(one.claim(over, next, node(2)).unwrap());
    assert!(!two.claim(over, formation(7).next(9), node(1)).unwrap(), "one is too late");
    assert!(!one.claim(over, next, node(2)).unwrap(), "also for the first one");
    let claim = Claim { next, by: node(1), other: node(2), is_shared: false };
    assert_eq!(two.claim_over(over).unwrap(), Some(claim));
    two.share().unwrap();
    assert_eq!(two.claim_over(over).unwrap(), Some(claim), "it is not its own");
    assert!(two.claim(next, next.next(1), node(1)).unwrap(), "another formation, another claim");
    one.share().unwrap();
    one.share().unwrap();
    assert_eq!(two.claim_over(over).unwrap(), Some(Claim { is_shared: true, ..claim }));
    kept.settle(over);
    assert!(one.claim_over(over).unwrap().is_some(), "it was not made against that one");
    two.settle(over);
    assert_eq!(one.claim_over(over).unwrap(), None);
    // Who went on alone and has shared nothing is dead for the one that it left, not gone without a trace.
    two.release(true);
    assert_eq!(one.evidence(node(2)), DEAD);
    one.release(true);
    assert_eq!(kept.evidence(node(1)), Evidence::Unknown);
}

#[test]
fn of_each_formation_there_is_one_claim_by_files_and_in_memory_alike() {
    let folder = tempfile::tempdir().unwrap();
    check_claims(&Place::Folder(folder.path().join("locks")));
    check_claims(&Place::Memory(MemoryHost::default()));
    let nowhere = Place::Nowhere.hold(node(1), false).unwrap();
    assert!(!nowhere.claim(formation(7), formation(7).next(8), node(2)).unwrap());
}

#[test]
fn of_many_that_claim_at_once_one_succeeds_and_all_read_the_same() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let hosts: Vec<_> = (1..=8).map(|n| place.hold(node(n), false).unwrap()).collect();
    for round in 1..=100 {
        let over = formation(round);
        let claim = |(host, draw): (&Host, u64)| {
            let is_made = host.claim(over, over.next(draw), node(9)).unwrap();
            (is_made, host.claim_over(over).unwrap().unwrap())
        };
        let ended: Vec<_> = std::thread::scope(|scope| {
            let all = hosts.iter().zip(1..).map(|one| scope.spawn(move || claim(one)));
            all.collect::<Vec<_>>().into_iter().map(|one| one.join().unwrap()).collect()
        });
        assert_eq!(ended.iter().filter(|(is_made, _)| *is_made).count(), 1);
        assert!(ended.iter().all(|(_, claim)| *claim == ended[0].1), "{ended:?}");
    }
}

#[test]
fn a_claim_stays_as_long_as_the_process_lives_that_must_find_it() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let (one, two) = (place.hold(node(1), false).unwrap(), place.hold(node(2), false).unwrap());
    let over = formation(7);
    one.claim(over, over.next(8), node(2)).unwrap();
    let path = folder.path().join(format!("locks/{over}.claim"));
    let before = fs::read(&path).unwrap();
    let look = || drop(place.hold(node(9), false).unwrap());
    age(&path, 100);
    look();
    let old = fs::metadata(&path).unwrap().modified().unwrap();
    one.renew();
    assert!(fs::metadata(&path).unwrap().modified().unwrap() > old, "for sweepers it is young");
    assert_eq!(fs::read(&path).unwrap(), before);
    drop(two);
    look();
    assert!(path.exists(), "it may have died a moment ago");
    age(&path, 25);
    look();
    assert!(!path.exists());
}

#[test]
fn what_is_no_claim_is_told_and_takes_no_place_for_ever() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let one = place.hold(node(1), false).unwrap();
    let over = formation(7);
    let path = folder.path().join(format!("locks/{over}.claim"));
    for text in ["", "nonsense", "quorate 1\nnext x\nby y\nother z\n", "quorate 2\n"] {
        fs::write(&path, text).unwrap();
        let told = one.claim_over(over).unwrap_err().to_string();
        assert!(told.contains("is not a claim"), "{told}");
        assert!(!one.claim(over, over.next(8), node(2)).unwrap());
    }
    age(&path, 25);
    drop(place.hold(node(9), false).unwrap());
    assert!(!path.exists());
}

fn age(path: &Path, hours: u64) {
    let file = File::options().append(true).open(path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.set_modified(modified - Duration::from_secs(hours * 3600)).unwrap();
}

#[test]
fn the_long_dead_are_cleared_away_a_day_after_they_were_found() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let living = place.hold(node(1), false).unwrap();
    drop(place.hold(node(2), false).unwrap());
    let file = |number| folder.path().join(format!("locks/{}.lock", node(number)));
    let look = || drop(place.hold(node(9), false).unwrap());
    age(&file(1), 100);
    age(&file(2), 100);
    look();
    assert_eq!(living.evidence(node(2)), DEAD, "it may have died a moment ago");
    look();
    assert_eq!(living.evidence(node(2)), DEAD);
    age(&file(2), 25);
    look();
    assert_eq!(living.evidence(node(2)), Evidence::Unknown);
    assert_eq!(living.evidence(node(1)), Evidence::Alive);
}

#[test]
fn a_living_process_keeps_its_file_young() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let (judge, living) =
        (place.hold(node(1), false).unwrap(), place.hold(node(2), false).unwrap());
    let path = folder.path().join(format!("locks/{}.lock", node(2)));
    let before = fs::read(&path).unwrap();
    age(&path, 100);
    let old = fs::metadata(&path).unwrap().modified().unwrap();
    living.renew();
    assert!(fs::metadata(&path).unwrap().modified().unwrap() > old);
    assert_eq!((fs::read(&path).unwrap(), judge.evidence(node(2))), (before, Evidence::Alive));
    drop(living);
    assert_eq!(judge.evidence(node(2)), DEAD);
}

#[test]
fn a_file_of_another_boot_or_of_nonsense_proves_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let judge = place.hold(node(1), false).unwrap();
    let write = |text: &str| {
        fs::write(folder.path().join(format!("locks/{}.lock", node(2))), text).unwrap();
    };
    for text in ["", "quorate 1\nboot another\ndurable no\n", "nonsense", "quorate 2\n"] {
        write(text);
        assert_eq!(judge.evidence(node(2)), Evidence::Unknown, "{text:?}");
    }
}

#[cfg(unix)]
#[test]
fn a_folder_that_others_can_change_is_refused() {
    use std::os::unix::fs::PermissionsExt;
    let folder = tempfile::tempdir().unwrap();
    let shared = folder.path().join("shared");
    fs::create_dir(&shared).unwrap();
    fs::set_permissions(&shared, fs::Permissions::from_mode(0o777)).unwrap();
    let refused = Place::Folder(shared).hold(node(1), false).unwrap_err();
    assert!(refused.to_string().contains("can be changed by other users"), "{refused}");
    let link = folder.path().join("link");
    std::os::unix::fs::symlink("/tmp", &link).unwrap();
    let refused = Place::Folder(link).hold(node(1), false).unwrap_err();
    assert!(refused.to_string().contains("is no folder"), "{refused}");
    let made = folder.path().join("made");
    let _held = Place::Folder(made.clone()).hold(node(1), false).unwrap();
    assert_eq!(fs::metadata(made).unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
fn a_void_lock_proves_nothing_until_its_node_is_back_and_a_held_one_stays() {
    let outer = tempfile::tempdir().unwrap();
    for place in [Place::Folder(outer.path().join("locks")), Place::Memory(MemoryHost::default())] {
        let (own, other) = (NodeId::from_random(1), NodeId::from_random(2));
        let host = place.hold(own, true).unwrap();
        for _ in 0..2 {
            let held = place.hold(other, true).unwrap();
            host.void(other).unwrap();
            held.release(false);
            assert_eq!(host.evidence(other), Evidence::Dead { is_durable: true });
            host.void(other).unwrap();
            assert_eq!(host.evidence(other), Evidence::Unknown);
        }
    }
}
