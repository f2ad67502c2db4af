//! Tests of the lock files and of the equivalent in-memory host.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use super::*;

fn node(number: u64) -> NodeId {
    NodeId::from_random(number)
}

const DEAD: Evidence = Evidence::Dead { is_durable: false };

#[track_caller]
fn check_liveness(place: &Place) {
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
    let restarted = place.hold(node(2), true).unwrap();
    assert_eq!(one.evidence(node(2)), Evidence::Alive, "the same id, another process");
    restarted.release(false);
    assert_eq!(one.evidence(node(2)), Evidence::Dead { is_durable: true });
    let three = place.hold(node(3), false).unwrap();
    three.release(true);
    assert_eq!(one.evidence(node(3)), Evidence::Unknown);
    drop(three);
    assert_eq!(one.evidence(node(3)), Evidence::Unknown);
}

#[test]
fn file_and_memory_locks_report_the_same_liveness() {
    let folder = tempfile::tempdir().unwrap();
    check_liveness(&Place::Folder(folder.path().join("locks")));
    check_liveness(&Place::Memory(MemoryHost::default()));
}

#[test]
fn without_locks_every_node_is_unknown() {
    let host = Place::Nowhere.hold(node(1), false).unwrap();
    assert_eq!(host.evidence(node(1)), Evidence::Unknown);
}

#[test]
fn concurrent_probes_do_not_make_a_dead_node_look_alive() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let prober = place.hold(node(1), false).unwrap();
    drop(place.hold(node(2), false).unwrap());
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..500).for_each(|_| assert_eq!(prober.evidence(node(2)), DEAD)));
        }
    });
}

#[test]
fn a_start_is_never_taken_for_a_death() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let prober = place.hold(node(1), false).unwrap();
    std::thread::scope(|scope| {
        let starts = scope.spawn(|| {
            let starts = (2..300).map(|number| place.hold(node(number), false).unwrap());
            starts.collect::<Vec<_>>()
        });
        while !starts.is_finished() {
            for number in 2..300 {
                assert!(!matches!(prober.evidence(node(number)), Evidence::Dead { .. }));
            }
        }
    });
}

fn formation(nonce: u64) -> FormationId {
    FormationId::first(nonce)
}

#[track_caller]
fn check_claims(place: &Place) {
    let hold = |number| place.hold(node(number), false).unwrap();
    let one = hold(1);
    let two = hold(2);
    let durable = place.hold(node(3), true).unwrap();
    assert!(one.is_in_memory(node(2)) && !one.is_in_memory(node(3)) && !one.is_in_memory(node(9)));
    let over = formation(7);
    let next = formation(7).next(8);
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
    durable.settle(over);
    assert!(one.claim_over(over).unwrap().is_some(), "it was not made against that one");
    two.settle(over);
    assert_eq!(one.claim_over(over).unwrap(), None);
    // A claimant that never shared its state leaves proof of its death for the excluded node.
    two.release(true);
    assert_eq!(one.evidence(node(2)), DEAD);
    one.release(true);
    assert_eq!(durable.evidence(node(1)), Evidence::Unknown);
}

#[test]
fn a_formation_can_be_claimed_only_once() {
    let folder = tempfile::tempdir().unwrap();
    check_claims(&Place::Folder(folder.path().join("locks")));
    check_claims(&Place::Memory(MemoryHost::default()));
    let nowhere = Place::Nowhere.hold(node(1), false).unwrap();
    assert!(!nowhere.claim(formation(7), formation(7).next(8), node(2)).unwrap());
}

#[test]
fn concurrent_claimants_agree_on_one_winner() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let hosts: Vec<_> = (1..=8).map(|n| place.hold(node(n), false).unwrap()).collect();
    for round in 1..=100 {
        let over = formation(round);
        let claim = |(host, nonce): (&Host, u64)| {
            let has_won = host.claim(over, over.next(nonce), node(9)).unwrap();
            (has_won, host.claim_over(over).unwrap().unwrap())
        };
        let outcomes: Vec<_> = std::thread::scope(|scope| {
            let threads =
                hosts.iter().zip(1..).map(|claimant| scope.spawn(move || claim(claimant)));
            threads.collect::<Vec<_>>().into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        assert_eq!(outcomes.iter().filter(|(has_won, _)| *has_won).count(), 1);
        assert!(outcomes.iter().all(|(_, claim)| *claim == outcomes[0].1), "{outcomes:?}");
    }
}

#[test]
fn a_claim_is_kept_while_the_excluded_process_is_alive() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let one = place.hold(node(1), false).unwrap();
    let two = place.hold(node(2), false).unwrap();
    let over = formation(7);
    one.claim(over, over.next(8), node(2)).unwrap();
    let path = folder.path().join(format!("locks/{over}.claim"));
    let before = fs::read(&path).unwrap();
    let sweep = || drop(place.hold(node(9), false).unwrap());
    backdate(&path, 100);
    sweep();
    let old = fs::metadata(&path).unwrap().modified().unwrap();
    one.renew();
    assert!(fs::metadata(&path).unwrap().modified().unwrap() > old, "for sweepers it is young");
    assert_eq!(fs::read(&path).unwrap(), before);
    drop(two);
    sweep();
    assert!(path.exists(), "it may have died a moment ago");
    backdate(&path, 25);
    sweep();
    assert!(!path.exists());
}

#[test]
fn an_invalid_claim_file_is_reported_and_eventually_removed() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let one = place.hold(node(1), false).unwrap();
    let over = formation(7);
    let path = folder.path().join(format!("locks/{over}.claim"));
    for text in ["", "nonsense", "quorate 1\nnext x\nby y\nother z\n", "quorate 2\n"] {
        fs::write(&path, text).unwrap();
        let error = one.claim_over(over).unwrap_err().to_string();
        assert!(error.contains("is not a claim"), "{error}");
        assert!(!one.claim(over, over.next(8), node(2)).unwrap());
    }
    backdate(&path, 25);
    drop(place.hold(node(9), false).unwrap());
    assert!(!path.exists());
}

fn backdate(path: &Path, hours: u64) {
    let file = File::options().append(true).open(path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.set_modified(modified - Duration::from_secs(hours * 3600)).unwrap();
}

#[test]
fn a_lock_file_is_removed_a_day_after_it_is_marked_dead() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let live_host = place.hold(node(1), false).unwrap();
    drop(place.hold(node(2), false).unwrap());
    let file = |number| folder.path().join(format!("locks/{}.lock", node(number)));
    let sweep = || drop(place.hold(node(9), false).unwrap());
    backdate(&file(1), 100);
    backdate(&file(2), 100);
    sweep();
    assert_eq!(live_host.evidence(node(2)), DEAD, "it may have died a moment ago");
    sweep();
    assert_eq!(live_host.evidence(node(2)), DEAD);
    backdate(&file(2), 25);
    sweep();
    assert_eq!(live_host.evidence(node(2)), Evidence::Unknown);
    assert_eq!(live_host.evidence(node(1)), Evidence::Alive);
}

#[test]
fn a_sweep_leaves_the_files_of_other_programs() {
    let folder = tempfile::tempdir().unwrap();
    let locks = folder.path().join("locks");
    let place = Place::Folder(locks.clone());
    let host = place.hold(node(1), false).unwrap();
    drop(place.hold(node(2), false).unwrap());
    host.invalidate(node(2)).unwrap();
    let claim = format!("{}.claim", formation(7));
    let others = ["1772366400000.lock", ".quorate-notes.new", &claim].map(|it| locks.join(it));
    let own = [format!("{}.lock", node(2)), ".quorate-1-2.new".to_owned()].map(|it| locks.join(it));
    others.iter().chain(&own[1..]).for_each(|path| fs::write(path, "some text").unwrap());
    others.iter().chain(&own).for_each(|path| backdate(path, 100));
    drop(place.hold(node(9), false).unwrap());
    assert!(others.iter().all(|path| fs::read(path).unwrap() == b"some text"));
    assert!(!own.iter().any(|path| path.exists()));
}

#[test]
fn renew_updates_only_the_modification_time() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let prober = place.hold(node(1), false).unwrap();
    let live_host = place.hold(node(2), false).unwrap();
    let path = folder.path().join(format!("locks/{}.lock", node(2)));
    let before = fs::read(&path).unwrap();
    backdate(&path, 100);
    let old = fs::metadata(&path).unwrap().modified().unwrap();
    live_host.renew();
    assert!(fs::metadata(&path).unwrap().modified().unwrap() > old);
    assert_eq!((fs::read(&path).unwrap(), prober.evidence(node(2))), (before, Evidence::Alive));
    drop(live_host);
    assert_eq!(prober.evidence(node(2)), DEAD);
}

#[test]
fn an_invalid_file_or_one_from_another_boot_proves_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().join("locks"));
    let prober = place.hold(node(1), false).unwrap();
    let write = |text: &str| {
        fs::write(folder.path().join(format!("locks/{}.lock", node(2))), text).unwrap();
    };
    for text in ["", "quorate 1\nboot another\ndurable no\n", "nonsense", "quorate 2\n"] {
        write(text);
        assert_eq!(prober.evidence(node(2)), Evidence::Unknown, "{text:?}");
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
    let error = Place::Folder(shared).hold(node(1), false).unwrap_err();
    assert!(error.to_string().contains("can be changed by other users"), "{error}");
    let link = folder.path().join("link");
    std::os::unix::fs::symlink("/tmp", &link).unwrap();
    let error = Place::Folder(link).hold(node(1), false).unwrap_err();
    assert!(error.to_string().contains("is no folder"), "{error}");
    let created = folder.path().join("made");
    let _lock = Place::Folder(created.clone()).hold(node(1), false).unwrap();
    assert_eq!(fs::metadata(created).unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
fn invalidation_affects_only_a_released_lock() {
    let parent = tempfile::tempdir().unwrap();
    for place in [Place::Folder(parent.path().join("locks")), Place::Memory(MemoryHost::default())]
    {
        let local = NodeId::from_random(1);
        let other = NodeId::from_random(2);
        let host = place.hold(local, true).unwrap();
        for _ in 0..2 {
            let lock = place.hold(other, true).unwrap();
            host.invalidate(other).unwrap();
            lock.release(false);
            assert_eq!(host.evidence(other), Evidence::Dead { is_durable: true });
            host.invalidate(other).unwrap();
            assert_eq!(host.evidence(other), Evidence::Unknown);
        }
    }
}
