//! Files that this release or release 0.2.0 cannot read.
//!
//! The tests write the journals themselves. A failed start must change no state and no journal.

use std::collections::BTreeMap;
use std::fs;

use super::*;
use crate::command::cluster::{Agreement, Capacity};
use crate::command::settings::Settings;
use crate::command::{Action, Entry, Level};
use crate::consensus::Recorder;
use crate::rendezvous::copies::Copies;
use crate::rendezvous::journal::Journal;
use crate::rendezvous::journal_files::JournalName;
use crate::storage::{BackupFile, Encoder};
use crate::time::Timestamp;

/// The contents of the saved state and the journals.
fn files(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let place = place(folder);
    let journals = place.journals().into_iter().flat_map(|name| [name.base(), name.entries()]);
    let read = |name: String| Some((name.clone(), fs::read(place.path().join(name)).ok()?));
    journals.chain(["state".to_owned()]).filter_map(read).collect()
}

async fn is_refused(folder: &Path, file: &Path, cause: &str) {
    let before = files(folder);
    let error = start_in(folder, "game", Config::default()).await.unwrap_err();
    let text = error.to_string();
    assert!(text.starts_with(&format!("cannot load {}: ", file.display())), "{text}");
    assert!(text.contains(cause) && text.contains("move the file away"), "{text}");
    assert!(error.is_configuration());
    assert!(files(folder) == before, "files have changed");
}

/// A folder with the journal of a killed process, which has set `first` and then `last`.
async fn killed() -> (TempDir, PathBuf, JournalName) {
    let ((_before, before), (outer, after)) = (folder(), folder());
    let node = join(&before).await;
    set(&node, "first").await;
    set(&node, "last").await;
    copy_journals(&before, &after);
    node.leave().await;
    let name = place(&after).young_journals(KEEP_STATE)[0];
    (outer, after, name)
}

fn pieces(file: &Path) -> Vec<bytes::Bytes> {
    BackupFile::open_appended(file).unwrap().map(Result::unwrap).collect()
}

fn raise(level: Level) -> Entry {
    let capacity = Capacity { value_max: 1 << 30, state_max: u64::MAX };
    let agreement = Agreement { level, configured: Settings::default(), capacity };
    Entry { at: Timestamp::ZERO, action: Action::Agree(Box::new(agreement)) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_state_that_cannot_be_read_stops_the_start_until_it_is_moved_away() {
    let (_outer, folder, state) = saved().await;
    let whole = fs::read(&state).unwrap();
    for (at, cause) in [(whole.len() - 1, "damaged at byte"), (9, "format version 257")] {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        fs::write(&state, &bytes).unwrap();
        is_refused(&folder, &state, cause).await;
    }
    fs::remove_file(&state).unwrap();
    join(&folder).await.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn damage_anywhere_in_a_journal_stops_the_start() {
    let (_outer, folder, name) = killed().await;
    for file in [name.base(), name.entries()] {
        let path = place(&folder).path().join(file);
        let whole = fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 4;
            fs::write(&path, &bytes).unwrap();
            is_refused(&folder, &path, "").await;
        }
        fs::write(&path, &whole).unwrap();
    }
    let next = join(&folder).await;
    assert!(has(&next, "last").await);
    next.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_journal_may_end_at_any_byte_of_an_entry_or_in_zeros() {
    let (_outer, folder, name) = killed().await;
    let path = place(&folder).path().join(name.entries());
    let (whole, all) = (fs::read(&path).unwrap(), pieces(&path));
    for length in Encoder::begin(&all[0]).1.len()..whole.len() {
        fs::write(&path, &whole[..length]).unwrap();
        let read = pieces(&path);
        assert!(read.len() < all.len() && all.starts_with(&read));
    }
    fs::write(&path, [whole, vec![0; 100_000]].concat()).unwrap();
    assert_eq!(pieces(&path), all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_entry_of_a_later_release_stops_the_start() {
    let (_outer, folder, name) = killed().await;
    let path = place(&folder).path().join(name.entries());
    let known = pieces(&path);
    let later = Level::new(Level::NEWEST.number() + 1);
    for (entry, cause) in [
        (crate::codec::encode(&(99_u64, Timestamp::ZERO, 200_u32)), "does not know"),
        (crate::codec::encode(&(99_u64, raise(later))), "raises the feature level"),
    ] {
        let (mut encoder, head) = Encoder::begin(&known[0]);
        let chunks = known[1..].iter().chain([&entry]).map(|piece| encoder.chunk(piece));
        fs::write(&path, [head].into_iter().chain(chunks).collect::<Vec<_>>().concat()).unwrap();
        is_refused(&folder, &path, cause).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn after_a_power_cut_a_journal_counts_up_to_what_is_missing() {
    let (_outer, folder, name) = killed().await;
    let path = place(&folder).path().join(name.entries());
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.windows(4).position(|it| it == b"last").unwrap();
    bytes[at..at + 4].fill(0);
    fs::write(&path, bytes).unwrap();
    is_refused(&folder, &path, "checksum").await;
    let lock = place(&folder).path().join(format!("{}.lock", name.node));
    fs::write(lock, "quorate 1\nboot earlier\ndurable no\n").unwrap();
    let next = join(&folder).await;
    assert_eq!((has(&next, "first").await, has(&next, "last").await), (true, false));
    next.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn from_level_3_on_release_0_2_finds_no_journal_and_a_state_that_it_cannot_put_aside() {
    let ((_outer, elsewhere), (_other, folder)) = (folder(), folder());
    let mut config = Config::default();
    config.cluster.feature_level_max = Some(Level::V0_2.number());
    let node = start_in(&elsewhere, "game", config).await.unwrap();
    set(&node, "kept").await;
    // A second journal of the node, which hears only what this test tells it.
    let journal = Journal::new(Copies::new(place(&folder), Place::Nowhere, KEEP_STATE), &node);
    journal.update(&node).await;
    let endings = || {
        let names = files(&folder).into_keys();
        names.map(|name| name.rsplit('.').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(endings(), ["base", "entries"]);
    let aside = place(&folder).path().join("state.damaged");
    fs::write(&aside, "of an earlier day").unwrap();
    journal.applied(99, &raise(Level::V0_3));
    let is_fenced = || {
        let state = place(&folder).path().join("state");
        assert_eq!(endings(), ["log", "snapshot", "state"]);
        let refusal = BackupFile::open(&state).unwrap().next().unwrap().unwrap_err();
        assert!(refusal.to_string().contains("format version 3"), "{refusal}");
        assert!(fs::rename(&state, &aside).is_err());
    };
    is_fenced();
    let next = join(&folder).await;
    assert!(has(&next, "kept").await);
    is_fenced();
    next.leave().await;
    assert!(is_saved(&folder) && aside.is_dir());
    place(&folder).fence(Level::V0_3).unwrap();
    assert!(is_saved(&folder), "the marker replaces no state");
    node.leave().await;
}
