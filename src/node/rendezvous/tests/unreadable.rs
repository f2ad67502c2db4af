//! Tests of starts that find saved data which this release cannot read.
//!
//! The tests write the journals themselves. A failed start must change no state and no journal.

use std::collections::BTreeMap;
use std::fs;

use quorate_base::time::Timestamp;
use quorate_data::command::cluster::{Agreement, Capacity};
use quorate_data::command::settings::Settings;
use quorate_data::command::{Action, Entry, Level};
use quorate_disk::log::{BackupFile, Encoder};

use super::*;
use crate::node::rendezvous::journal_files::JournalName;
use crate::node::rendezvous::journal_mark::{Mark, MarkFile};

/// Returns the contents of the saved state and the journals.
fn files(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let dir = cluster_dir(folder);
    let journals = dir.journals().into_iter().flat_map(|name| [name.base(), name.entries()]);
    let read = |name: String| Some((name.clone(), fs::read(dir.path().join(name)).ok()?));
    journals.chain(["state".to_owned()]).filter_map(read).collect()
}

async fn assert_start_fails(folder: &Path, file: &Path, cause: &str) {
    let before = files(folder);
    let error = start_in(folder, "game", Config::default()).await.unwrap_err();
    let text = error.to_string();
    assert!(text.starts_with(&format!("cannot load {}: ", file.display())), "{text}");
    assert!(text.contains(cause) && text.contains("move the file away"), "{text}");
    assert!(error.is_configuration());
    assert!(files(folder) == before, "files have changed");
}

/// Returns a folder with the journal of a killed process that has set `first` and then `last`.
async fn folder_after_kill() -> (TempDir, PathBuf, JournalName) {
    let ((_before, before), (temp, after)) = (folder(), folder());
    let node = join(&before).await;
    set(&node, "first").await;
    set(&node, "last").await;
    copy_journals(&before, &after);
    node.leave().await;
    let name = cluster_dir(&after).usable_journals(KEEP_FOR_EVER)[0];
    (temp, after, name)
}

fn read_chunks(file: &Path) -> Vec<bytes::Bytes> {
    BackupFile::open_appended(file).unwrap().map(Result::unwrap).collect()
}

fn level_entry(level: Level) -> Entry {
    let capacity = Capacity { value_max: 1 << 30, state_max: u64::MAX };
    let agreement = Agreement { level, configured: Settings::default(), capacity };
    Entry { at: Timestamp::ZERO, action: Action::Agree(Box::new(agreement)) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_state_that_cannot_be_read_stops_the_start_until_it_is_moved_away() {
    let (_temp, folder, state) = folder_with_saved_state().await;
    let intact = fs::read(&state).unwrap();
    for (offset, cause) in [(intact.len() - 1, "damaged at byte"), (9, "format version 257")] {
        let mut bytes = intact.clone();
        bytes[offset] ^= 1;
        fs::write(&state, &bytes).unwrap();
        assert_start_fails(&folder, &state, cause).await;
    }
    fs::remove_file(&state).unwrap();
    join(&folder).await.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn damage_anywhere_in_a_journal_stops_the_start() {
    let (_temp, folder, name) = folder_after_kill().await;
    for file in [name.base(), name.entries()] {
        let path = cluster_dir(&folder).path().join(file);
        let intact = fs::read(&path).unwrap();
        for offset in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[offset] ^= 4;
            fs::write(&path, &bytes).unwrap();
            assert_start_fails(&folder, &path, "").await;
        }
        fs::write(&path, &intact).unwrap();
    }
    let next = join(&folder).await;
    assert!(has_key(&next, "last").await);
    next.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_journal_may_end_at_any_byte_of_an_entry_or_in_zeros() {
    let (_temp, folder, name) = folder_after_kill().await;
    let path = cluster_dir(&folder).path().join(name.entries());
    let intact = fs::read(&path).unwrap();
    let all = read_chunks(&path);
    for length in Encoder::begin(&all[0]).1.len()..intact.len() {
        fs::write(&path, &intact[..length]).unwrap();
        let read = read_chunks(&path);
        assert!(read.len() < all.len() && all.starts_with(&read));
    }
    fs::write(&path, [intact, vec![0; 100_000]].concat()).unwrap();
    assert_eq!(read_chunks(&path), all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_entry_of_a_later_release_stops_the_start() {
    let (_temp, folder, name) = folder_after_kill().await;
    let path = cluster_dir(&folder).path().join(name.entries());
    let valid = read_chunks(&path);
    let later = Level::new(Level::NEWEST.number() + 1);
    for (entry, cause) in [
        (quorate_base::codec::encode(&(99_u64, Timestamp::ZERO, 200_u32)), "does not know"),
        (quorate_base::codec::encode(&(99_u64, level_entry(later))), "raises the feature level"),
    ] {
        let (mut encoder, head) = Encoder::begin(&valid[0]);
        let chunks = valid[1..].iter().chain([&entry]).map(|chunk| encoder.chunk(chunk));
        fs::write(&path, [head].into_iter().chain(chunks).collect::<Vec<_>>().concat()).unwrap();
        assert_start_fails(&folder, &path, cause).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn after_a_power_cut_a_journal_is_replayed_up_to_the_damage() {
    let (_temp, folder, name) = folder_after_kill().await;
    let path = cluster_dir(&folder).path().join(name.entries());
    let mut bytes = fs::read(&path).unwrap();
    let offset = bytes.windows(4).position(|it| it == b"last").unwrap();
    bytes[offset..offset + 4].fill(0);
    fs::write(&path, bytes).unwrap();
    assert_start_fails(&folder, &path, "checksum").await;
    let lock = cluster_dir(&folder).path().join(format!("{}.lock", name.node));
    fs::write(lock, "quorate 1\nboot earlier\ndurable no\n").unwrap();
    let next = join(&folder).await;
    assert_eq!((has_key(&next, "first").await, has_key(&next, "last").await), (true, false));
    next.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_start_from_a_journal_that_fell_behind_is_reported() {
    for mark in [Mark::Current, Mark::Behind] {
        let (_temp, folder, name) = folder_after_kill().await;
        MarkFile::default().set(&cluster_dir(&folder), name.node, mark).unwrap();
        let next = join(&folder).await;
        assert!(has_key(&next, "last").await);
        let is_reported = next.status().problems.iter().any(|it| it.contains("incomplete copy"));
        assert_eq!(is_reported, mark == Mark::Behind);
        next.leave().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_journal_is_marked_while_a_write_fails_and_resumes_by_itself() {
    let (_temp, folder) = folder();
    let node = join(&folder).await;
    let dir = cluster_dir(&folder);
    until(|| dir.mark_of(node.id()) == Some(Mark::Current)).await;
    let journal = dir.usable_journals(KEEP_FOR_EVER)[0];
    let obstacle = dir.path().join(journal.file("branch.json.new"));
    until(|| fs::create_dir(&obstacle).is_ok()).await;
    // A second voter changes the record, and later entries wait behind that.
    let second = join(&folder).await;
    until(|| node.unsaved().is_some()).await;
    set(&node, "late").await;
    assert_eq!(dir.mark_of(node.id()), Some(Mark::Behind));
    fs::remove_dir(obstacle).unwrap();
    until(|| node.unsaved().is_none()).await;
    assert_eq!(dir.mark_of(node.id()), Some(Mark::Current));
    let entries = fs::read(dir.path().join(journal.entries())).unwrap();
    assert!(entries.windows(4).any(|bytes| bytes == b"late"));
    tokio::join!(node.leave(), second.leave());
}
