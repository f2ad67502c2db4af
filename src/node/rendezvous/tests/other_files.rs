//! Tests that a user's files in the cluster's folder are left alone, even if their names look like
//! the cluster's own.

use std::fs::{self, File};

use super::*;

const TEXT: &str = "the user's";

fn write_old(path: &Path) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, TEXT).unwrap();
    let file = File::options().write(true).open(path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.set_modified(modified - Duration::from_secs(30 * 86_400)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn starts_and_leaves_keep_the_files_of_the_user() {
    let (_temp, folder) = folder();
    let dir = cluster_dir(&folder);
    let others = [
        "1772366400000.1.log",
        "1772366400000.1.log.gz",
        "1772366400000.1.snapshot",
        "1772366400000.2.branch",
        "1772366400000.2.branch.json",
        "1772366400000.2.epoch.1",
        "1772366400000.address",
        "1772366400000.lock",
        "1772366400000.member",
        "state.damaged/notes",
    ];
    let mut others = others.map(|name| dir.path().join(name)).to_vec();
    others.iter().for_each(|path| write_old(path));
    for _ in 0..2 {
        let node = join(&folder).await;
        let copy = dir.path().join(format!("{}.1.log.bak", node.id()));
        write_old(&copy);
        others.push(copy);
        node.leave().await;
    }
    dir.reset().await.unwrap();
    for path in others {
        assert_eq!(fs::read_to_string(&path).ok().as_deref(), Some(TEXT), "{path:?}");
    }
    let left = dir.names().unwrap();
    let is_journal = |name: &&String| name.contains(".branch") || name.ends_with(".log");
    assert_eq!(left.iter().filter(is_journal).count(), 3, "{left:?}");
}

#[tokio::test]
async fn an_old_file_of_the_user_does_not_expire_as_a_saved_state() {
    let (_temp, folder) = folder();
    let path = cluster_dir(&folder).path().join("state");
    write_old(&path);
    let error = start_in(&folder, "game", Config::default()).await.unwrap_err();
    assert!(error.to_string().contains("move the file away"), "{error}");
    assert_eq!(fs::read_to_string(path).unwrap(), TEXT);
}
