//! Helpers and basic tests for nodes that find each other through a shared folder. The nodes are
//! real, and run in one process with temporary folders.

mod dns;
mod fleet;
mod intent;
mod kills;
mod other_files;
mod restarts;
mod secrets;
mod unreadable;

use std::collections::BTreeSet;
use std::path::Path;

use futures_util::future::join_all;
use quorate_base::ids;
use quorate_data::command::{Command, Reply};
use quorate_disk::locks::{Place, Share};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use super::cluster_dir::{ClusterDir, Member};
use super::*;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn folder() -> (TempDir, PathBuf) {
    let temp = tempfile::tempdir().unwrap();
    let folder = temp.path().join("meeting");
    (temp, folder)
}

fn cluster_dir(folder: &Path) -> ClusterDir {
    ClusterDir::open(folder, "game").unwrap()
}

async fn join(folder: &Path) -> Node {
    let started = timeout(TEST_TIMEOUT, start_in(folder, "game", Config::default()));
    started.await.expect("it takes too long").unwrap()
}

fn formation(node: &Node) -> Option<String> {
    node.status().cluster.formation
}

#[track_caller]
fn assert_one_cluster(nodes: &[Node]) {
    let formations: BTreeSet<_> = nodes.iter().map(formation).collect();
    assert!(formations.len() == 1 && !formations.contains(&None), "{formations:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_starts_form_one_cluster() {
    let (_temp, folder) = folder();
    let started = Instant::now();
    let nodes = join_all((0..6).map(|_| join(&folder))).await;
    assert_one_cluster(&nodes);
    assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
    let members = cluster_dir(&folder).members(&cluster_dir(&folder).locks(None)).unwrap();
    assert_eq!(members.len(), 6);
    assert!(nodes.iter().all(|node| members[&node.id()].address == node.address()));
    join_all(nodes.iter().map(Node::leave)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leavers_are_unlisted_and_a_start_after_the_last_bootstraps_again() {
    let (_temp, folder) = folder();
    let one = join(&folder).await;
    let two = join(&folder).await;
    assert_one_cluster(&[one.clone(), two.clone()]);
    let first = formation(&one);
    let secret = cluster_dir(&folder).secret().unwrap();
    assert!(secret.is_some());
    one.leave().await;
    let three = join(&folder).await;
    assert_one_cluster(&[two.clone(), three.clone()]);
    assert_eq!(formation(&three), first);
    two.leave().await;
    three.leave().await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !cluster_dir(&folder).members(&cluster_dir(&folder).locks(None)).unwrap().is_empty() {
        assert!(Instant::now() < deadline, "members are shown that have left");
        sleep(Duration::from_millis(10)).await;
    }
    let four = join(&folder).await;
    assert_ne!(formation(&four), first);
    assert_eq!(cluster_dir(&folder).secret().unwrap(), secret, "it is made once");
    four.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_joiner_bootstraps_if_its_only_seed_dies() {
    let (_temp, folder) = folder();
    let dir = cluster_dir(&folder);
    dir.secret_or_new().unwrap();
    // Fake a member that is listed and holds its lock, but never replies.
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let dying = ids::NodeId::from_random(7);
    let lock = dir.locks(None).hold(dying, false).unwrap();
    dir.write_member(dying, socket.local_addr().unwrap(), None).unwrap();
    let join_task = tokio::spawn({
        let folder = folder.clone();
        async move { join(&folder).await }
    });
    // No process may form a cluster while another joins.
    let deadline = Instant::now() + Duration::from_secs(20);
    while dir.startup_lock(Share::Alone).unwrap().is_some() {
        assert!(Instant::now() < deadline, "it does not begin to join");
        sleep(Duration::from_millis(10)).await;
    }
    assert!(!join_task.is_finished());
    drop(lock);
    let node = join_task.await.unwrap();
    assert!(formation(&node).is_some());
    assert_eq!(dir.members(&dir.locks(None)).unwrap().len(), 1, "the dead one is cleared away");
    node.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn joining_an_unresponsive_member_times_out() {
    let (_temp, folder) = folder();
    let dir = cluster_dir(&folder);
    dir.secret_or_new().unwrap();
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let stopped = ids::NodeId::from_random(7);
    let _lock = dir.locks(None).hold(stopped, false).unwrap();
    dir.write_member(stopped, socket.local_addr().unwrap(), None).unwrap();
    let config = adapt_config(Config::default(), &dir).unwrap();
    let error =
        startup::join_or_bootstrap(&dir, &config, KEEP_FOR_EVER, Duration::from_millis(300))
            .await
            .unwrap_err();
    let text = error.to_string();
    assert!(text.contains("1 living processes"), "{text}");
    // A process that holds the startup lock may be loading a large state, and is waited for.
    let _startup_lock = dir.startup_lock(Share::Alone).unwrap().unwrap();
    let start = startup::join_or_bootstrap(&dir, &config, KEEP_FOR_EVER, Duration::from_millis(50));
    assert!(timeout(Duration::from_millis(500), start).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn clusters_of_two_names_or_folders_do_not_meet() {
    let ((_one, here), (_two, there)) = (folder(), folder());
    let chess = start_in(&here, "chess", Config::default()).await.unwrap();
    let nodes = [join(&here).await, join(&there).await, chess];
    let formations: BTreeSet<_> = nodes.iter().map(formation).collect();
    assert_eq!(formations.len(), 3);
    join_all(nodes.iter().map(Node::leave)).await;
}

#[tokio::test]
async fn conflicting_settings_are_rejected() {
    let (_temp, folder) = folder();
    let start_error = async |name: &str, change: fn(&mut Config)| {
        let mut config = Config::default();
        change(&mut config);
        start_in(&folder, name, config).await.unwrap_err().to_string()
    };
    for (text, expected) in [
        (start_error("game", |config| config.node.seeds = vec!["a:1".into()]).await, "node.seeds"),
        (
            start_error("game", |config| config.node.data_dir = Some("d".into())).await,
            "node.data_dir",
        ),
        (
            start_error("game", |config| config.cluster.bootstrap_expect = 2).await,
            "bootstrap_expect",
        ),
        (start_error("../game", |_| {}).await, "'../game'"),
    ] {
        assert!(text.contains(expected), "{text}");
    }
}

#[cfg(unix)]
#[tokio::test]
async fn a_folder_of_another_user_is_refused() {
    use std::os::unix::fs::PermissionsExt;
    let start = async |folder: &Path| {
        start_in(folder, "game", Config::default()).await.unwrap_err().to_string()
    };
    let (_temp, shared) = folder();
    std::fs::create_dir(&shared).unwrap();
    std::fs::set_permissions(&shared, std::fs::Permissions::from_mode(0o777)).unwrap();
    let text = start(&shared).await;
    assert!(text.contains("can be changed by other users"), "{text}");
    // Root can write to any folder, so ownership needs its own check.
    let (_temp, theirs) = folder();
    std::fs::create_dir(&theirs).unwrap();
    if std::os::unix::fs::chown(&theirs, Some(12_345), None).is_ok() {
        let text = start(&theirs).await;
        assert!(text.contains("belongs to another user"), "{text}");
    }
}

#[test]
fn a_member_is_listed_while_its_lock_is_held_and_its_files_can_be_rewritten() {
    let (_temp, folder) = folder();
    let dir = cluster_dir(&folder);
    let locks: Place = dir.locks(None);
    let node = ids::NodeId::from_random(7);
    let address = "127.0.0.1:7400".parse().unwrap();
    let lock = locks.hold(node, false).unwrap();
    let secret = dir.secret_or_new().unwrap();
    assert!(dir.members(&locks).unwrap().is_empty(), "it lives, but is in no cluster");
    for file in ["secret".to_owned(), format!("{node}.member")] {
        dir.write_member(node, address, Some(&secret)).unwrap();
        assert!(dir.has_member_files(node, true).unwrap());
        std::fs::remove_file(dir.path().join(file)).unwrap();
        assert!(!dir.has_member_files(node, true).unwrap());
        dir.write_member(node, address, Some(&secret)).unwrap();
        assert_eq!(
            dir.members(&locks).unwrap(),
            [(node, Member { address, is_leaving: false })].into()
        );
        assert_eq!(dir.secret().unwrap().as_ref(), Some(&secret));
    }
    drop(lock);
    assert!(dir.members(&locks).unwrap().is_empty());
    assert!(!dir.path().join(format!("{node}.member")).exists(), "it is cleared away");
}

fn command(words: &str) -> Command {
    let words: Vec<_> = words.split(' ').map(|word| word.to_owned().into()).collect();
    Command::parse(&words).unwrap()
}

async fn set(node: &Node, key: &str) {
    assert_eq!(node.command(command(&format!("SET {key} 1"))).await.unwrap(), Reply::Ok);
}

async fn has_key(node: &Node, key: &str) -> bool {
    node.command(command(&format!("EXISTS {key}"))).await.unwrap() == Reply::Integer(1)
}

fn is_saved(folder: &Path) -> bool {
    cluster_dir(folder).saved_state(Duration::MAX).is_some()
}

async fn backup_of(node: &Node) -> Vec<u8> {
    let mut chunks = node.backup().await.unwrap();
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.recv().await {
        bytes.extend(chunk);
    }
    bytes
}

/// Returns a folder in which release 0.8.0 has saved the key `kept`, and the path of that file.
async fn folder_with_saved_state() -> (TempDir, PathBuf, PathBuf) {
    let (temp, folder) = folder();
    let node = join(&temp.path().join("source")).await;
    set(&node, "kept").await;
    let state = cluster_dir(&folder).path().join("state");
    std::fs::write(&state, backup_of(&node).await).unwrap();
    node.leave().await;
    (temp, folder, state)
}

/// Makes all files of the cluster in `folder` older by `age`.
fn age_files(folder: &Path, age: Duration) {
    for entry in std::fs::read_dir(cluster_dir(folder).path()).unwrap() {
        let file = std::fs::File::options().write(true).open(entry.unwrap().path()).unwrap();
        file.set_modified(file.metadata().unwrap().modified().unwrap() - age).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_last_process_leaves_the_state_to_the_next() {
    let (_temp, folder) = folder();
    let node = join(&folder).await;
    set(&node, "kept").await;
    let bound = node.bound().command(command("SET bound 1")).await;
    assert_eq!(bound.unwrap(), Reply::Ok);
    node.leave().await;
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        let dir = cluster_dir(&folder);
        let journal = dir.usable_journals(KEEP_FOR_EVER)[0];
        for file in [journal.base(), journal.entries()] {
            let mode = std::fs::metadata(dir.file(&file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "this user alone reads it");
        }
    }
    let other = start_in(&folder, "other", Config::default()).await.unwrap();
    assert!(!has_key(&other, "kept").await, "it is of another cluster");
    let nodes = join_all((0..3).map(|_| join(&folder))).await;
    assert_one_cluster(&nodes);
    for node in &nodes {
        assert!(has_key(node, "kept").await);
        assert!(!has_key(node, "bound").await, "it ended with its process");
    }
    join_all(nodes.iter().chain([&other]).map(Node::leave)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_write_is_lost_by_processes_that_are_replaced_one_after_the_other() {
    let (_temp, folder) = folder();
    let mut nodes = [join(&folder).await, join(&folder).await];
    for round in 0..4 {
        set(&nodes[0], &format!("first{round}")).await;
        nodes[0].leave().await;
        // The second node leaves while or before the replacement joins.
        let leaving = async {
            set(&nodes[1], &format!("second{round}")).await;
            nodes[1].leave().await;
        };
        let (first, ()) = tokio::join!(join(&folder), leaving);
        nodes = [first, join(&folder).await];
        assert_one_cluster(&nodes);
        for written in 0..=round {
            assert!(has_key(&nodes[0], &format!("first{written}")).await, "{written} of {round}");
            assert!(has_key(&nodes[1], &format!("second{written}")).await, "{written} of {round}");
        }
    }
    join_all(nodes.iter().map(Node::leave)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_leaves_save_every_write() {
    let (_temp, folder) = folder();
    let nodes = join_all((0..4).map(|_| join(&folder))).await;
    for (number, node) in nodes.iter().enumerate() {
        set(node, &format!("k{number}")).await;
    }
    join_all(nodes.iter().map(Node::leave)).await;
    let next = join(&folder).await;
    for number in 0..nodes.len() {
        assert!(has_key(&next, &format!("k{number}")).await, "{number}");
    }
    next.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_leaver_saves_the_state_if_its_successor_dies_first() {
    let (_temp, folder) = folder();
    let dir = cluster_dir(&folder);
    let last = join(&folder).await;
    set(&last, "k").await;
    // Fake a listed member that is killed before it receives the state.
    let dying = ids::NodeId::from_random(7);
    let lock = dir.locks(None).hold(dying, false).unwrap();
    dir.write_member(dying, "127.0.0.1:9".parse().unwrap(), None).unwrap();
    let leave_task = tokio::spawn({
        let last = last.clone();
        async move { last.leave().await }
    });
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !dir.members(&dir.locks(None)).unwrap()[&last.id()].is_leaving {
        assert!(Instant::now() < deadline, "it does not leave");
        sleep(Duration::from_millis(1)).await;
    }
    drop(lock);
    leave_task.await.unwrap();
    let next = join(&folder).await;
    assert!(has_key(&next, "k").await);
    next.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_stuck_joiner_does_not_prevent_the_last_member_from_saving() {
    let (_temp, folder) = folder();
    let node = join(&folder).await;
    set(&node, "kept").await;
    let joiner_lock = cluster_dir(&folder).startup_lock(Share::Together).unwrap().unwrap();
    timeout(TEST_TIMEOUT, node.leave()).await.expect("it leaves in bounded time");
    drop(joiner_lock);
    let next = join(&folder).await;
    assert!(has_key(&next, "kept").await);
    next.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_last_member_saves_even_if_an_unlisted_joiner_has_taken_over() {
    let (_temp, folder) = folder();
    let last = join(&folder).await;
    // Start a node that is in the cluster but not yet listed in the folder.
    let startup_lock = cluster_dir(&folder).startup_lock(Share::Together).unwrap().unwrap();
    let mut config = last.config().clone();
    config.node.seeds = vec![last.address().to_string()];
    let joiner = Node::start(config).await.unwrap();
    until(|| joiner.consensus().votes()).await;
    set(&last, "kept").await;
    last.leave().await;
    joiner.leave().await;
    drop(startup_lock);
    let next = join(&folder).await;
    assert!(has_key(&next, "kept").await);
    next.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_saved_state_survives_the_death_of_the_process_loading_it() {
    let (_temp, folder, _) = folder_with_saved_state().await;
    // Fake a process that died after it was listed but before it removed the state file.
    cluster_dir(&folder)
        .write_member(ids::NodeId::from_random(7), "127.0.0.1:1".parse().unwrap(), None)
        .unwrap();
    let next = join(&folder).await;
    assert!(has_key(&next, "kept").await);
    assert!(!is_saved(&folder));
    next.leave().await;
}

/// Copies the journals of `folder` to `after`, as if all processes had just been killed.
fn copy_journals(folder: &Path, after: &Path) {
    let from = cluster_dir(folder);
    let to = cluster_dir(after);
    for file in from.journals().into_iter().flat_map(|name| [name.base(), name.entries()]) {
        if from.path().join(&file).exists() && !to.path().join(&file).exists() {
            std::fs::copy(from.path().join(&file), to.path().join(&file)).unwrap();
        }
    }
}

async fn until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "it takes too long");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn killed_processes_leave_every_acknowledged_write_in_the_longest_journal() {
    let ((_temp, before, _), (_other, after)) = (folder_with_saved_state().await, folder());
    let first = join(&before).await;
    copy_journals(&before, &after);
    let second = join(&before).await;
    until(|| cluster_dir(&before).usable_journals(KEEP_FOR_EVER).len() == 2).await;
    first.leave().await;
    second.bound().command(command("SET bound 1")).await.unwrap();
    second.command(command("EVAL redis.call('incr','count') 0")).await.unwrap();
    let many: Vec<_> = (0..10_000).map(|member| member.to_string()).collect();
    second.command(command(&format!("SADD many {}", many.join(" ")))).await.unwrap();
    copy_journals(&before, &after);
    let next = join(&after).await;
    assert!(
        has_key(&next, "kept").await
            && has_key(&next, "many").await
            && !has_key(&next, "bound").await
    );
    assert_eq!(next.command(command("INCR count")).await.unwrap(), Reply::Integer(2));
    assert!(cluster_dir(&after).journals().iter().all(|name| name.node == next.id()));
    join_all([&second, &next].map(Node::leave)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_long_journal_is_rotated_and_replays_each_entry_once() {
    let ((_temp, before), (_other, after)) = (folder(), folder());
    let killed = join(&before).await;
    let large = command(&format!("SET large {}", "x".repeat(1024 * 1024)));
    for _ in 0..20 {
        killed.command(large.clone()).await.unwrap();
        killed.command(command("INCR count")).await.unwrap();
    }
    until(|| cluster_dir(&before).journals().iter().all(|name| name.generation == 2)).await;
    copy_journals(&before, &after);
    let next = join(&after).await;
    assert_eq!(next.command(command("INCR count")).await.unwrap(), Reply::Integer(21));
    join_all([&killed, &next].map(Node::leave)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_torn_journal_is_replayed_up_to_the_tear() {
    let (_temp, before) = folder();
    let killed = join(&before).await;
    set(&killed, "kept").await;
    killed.command(command(&format!("SET torn {}", "x".repeat(10_000)))).await.unwrap();
    let (_other, after) = folder();
    copy_journals(&before, &after);
    let name = cluster_dir(&after).journals().pop_first().unwrap().entries();
    let file = std::fs::File::options().write(true).open(cluster_dir(&after).path().join(name));
    file.unwrap().set_len(5_000).unwrap();
    let next = join(&after).await;
    assert_eq!((has_key(&next, "kept").await, has_key(&next, "torn").await), (true, false));
    join_all([&killed, &next].map(Node::leave)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_state_expires_only_on_request() {
    const TEN_YEARS: Duration = Duration::from_hours(87_600);
    for (keep_state, has_journal) in [None, Some(TEN_YEARS / 2), Some(Duration::ZERO)]
        .into_iter()
        .flat_map(|it| [(it, false), (it, true)])
    {
        let (_temp, folder, _) = folder_with_saved_state().await;
        if has_journal {
            join(&folder).await.leave().await;
        }
        age_files(&folder, TEN_YEARS);
        let options = keep_state.into_iter().fold(Options::default(), Options::keep_state);
        let next = options.folder(&folder).start("game", Config::default()).await.unwrap();
        assert_eq!(has_key(&next, "kept").await, keep_state.is_none(), "{keep_state:?}");
        next.leave().await;
        if keep_state == Some(Duration::ZERO) {
            assert!(!cluster_dir(&folder).has_state(TEN_YEARS / 2), "zero saves nothing");
        }
    }
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_deleted_folder_is_recreated_with_its_lock_and_journal() {
    let (temp, folder) = folder();
    let first = join(&folder).await;
    let dir = cluster_dir(&folder);
    set(&first, "kept").await;
    std::fs::rename(&folder, temp.path().join("swept")).unwrap();
    let is_member = || dir.members(&dir.locks(None)).is_ok_and(|all| all.len() == 1);
    until(|| is_member() && dir.usable_journals(KEEP_FOR_EVER).len() == 1).await;
    let second = join(&folder).await;
    assert_one_cluster(&[first.clone(), second.clone()]);
    assert!(has_key(&second, "kept").await);
    tokio::join!(first.leave(), second.leave());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_journal_that_cannot_be_synced_is_reported_until_it_can() {
    let (_temp, folder) = folder();
    let node = join(&folder).await;
    let obstacle = cluster_dir(&folder).path().join(format!("{}.0.synced.json.new", node.id()));
    set(&node, "kept").await;
    until(|| std::fs::create_dir(&obstacle).is_ok()).await;
    // That changes the record.
    let second = join(&folder).await;
    until(|| node.unsaved().is_some()).await;
    assert!(node.unsaved().is_some_and(|text| node.status().problems.contains(&text)));
    std::fs::remove_dir(obstacle).unwrap();
    until(|| node.unsaved().is_none()).await;
    tokio::join!(node.leave(), second.leave());
    let next = join(&folder).await;
    assert!(has_key(&next, "kept").await);
    next.leave().await;
    assert_eq!(next.unsaved(), None);
}
