//! Tests that a lagging or isolated node does not serve Redis clients under outdated permissions.

use quorate_data::command::users::{self, Caller, Rules, UsersChange};
use quorate_data::keyspace::{Keyspace, Limits, Restore};

use super::*;

async fn set_user(node: &Node, name: &'static str, rules: &str) {
    let words: Vec<Bytes> = rules.split(' ').map(|word| word.to_owned().into()).collect();
    let change = UsersChange::Set(name.into(), Rules::parse(&words).unwrap());
    assert_eq!(node.execute(vec![change.into()]).await, [Ok(Reply::Ok)]);
    node.acl().propagate_users().await;
}

/// Returns the user `name` as `node` currently knows it.
fn caller(node: &Node, name: &'static str) -> Option<Caller> {
    let known = node.acl().subscribe().borrow().clone();
    known.users.get(name.as_bytes()).map(|user| Caller::new(&name.into(), user))
}

fn requests(lines: &[&str]) -> Vec<Request> {
    lines.iter().map(|line| Request::One(Operation::new(0, command(line)))).collect()
}

async fn until(node: &Node, condition: impl FnMut(&quorate_cluster::KnownUsers) -> bool) {
    timeout(TEST_TIMEOUT, node.acl().subscribe().wait_for(condition)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn requests_checked_against_outdated_permissions_are_rejected() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    let old = caller(&nodes[1], "default");
    set_user(&nodes[0], "default", "-incr").await;
    assert!(nodes.iter().all(|node| caller(node, "default") != old), "a node lacks the change");
    let script = "EVAL return(redis.call('set','s',1)) 0";
    for node in &nodes {
        let stale = node.execute_for(old.as_ref(), requests(&["GET n", "INCR n", script, "GET n"]));
        // An unguarded request must succeed even if it shares the log entry.
        let unguarded = node.execute(requests(&["EVAL return(redis.call('incr','free')) 0"]));
        let (stale, unguarded) = tokio::join!(stale, unguarded);
        assert_eq!(stale, vec![Ok(users::outdated()); 4]);
        assert!(matches!(unguarded[..], [Ok(Reply::Integer(_))]), "{unguarded:?}");
        let pop = Operation::new(0, command("BLMOVE a b LEFT LEFT 0"));
        let result = node.wait_for(old.clone(), pop, std::future::pending()).await;
        assert_eq!(result.unwrap().0, users::outdated());
    }
    assert_eq!(exec(&nodes[2], "EXISTS n s").await, Reply::Integer(0));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_stops_trusting_its_users() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    set_user(&nodes[0], "u", "on nopass +@all ~*").await;
    let old = caller(&nodes[2], "u");
    network.isolate(address(3));
    until(&nodes[2], |known| !known.is_current).await;
    assert!(nodes[2].acl().confirm_users().await.is_err());
    set_user(&nodes[0], "u", "-@all").await;
    let write = nodes[2].execute_for(old.as_ref(), requests(&["SET k v"]));
    let (written, ()) = tokio::join!(write, async { network.heal() });
    assert_ne!(written, [Ok(Reply::Ok)]);
    until(&nodes[2], |known| known.is_current).await;
    assert_eq!(caller(&nodes[2], "u"), caller(&nodes[0], "u"));
    assert_eq!(exec(&nodes[0], "EXISTS k").await, Reply::Integer(0));
}

#[tokio::test(start_paused = true)]
async fn a_users_file_takes_effect_once_and_users_are_in_snapshots() {
    let network = MemoryNetwork::new(1);
    let folder = tempfile::tempdir().unwrap();
    let start_with_users = async |number: u8, text: &str| {
        let mut config = config(number, &[1][..usize::from(number > 1)], 1);
        let path = folder.path().join(number.to_string());
        std::fs::write(&path, text).unwrap();
        config.cluster.users_file = Some(path);
        let node = start(&network, number, config).await;
        assert!(
            !node.acl().subscribe().borrow().is_current,
            "it trusts its users before it has caught up"
        );
        until(&node, |known| known.is_current).await;
        node
    };
    let names = |state: &Keyspace| state.users().all().into_keys().collect::<Vec<_>>();
    let old = "\u{feff}user default off\r\nuser gone on >hunter2\r\n";
    let first = start_with_users(1, old).await;
    assert!(!first.acl().subscribe().borrow().users.default_user().accepts(None, None));
    set_user(&first, "made", "on >hunter2").await;
    let _second = start_with_users(2, "user new on >hunter2").await;
    let third = start_with_users(3, old).await;
    exec(&third, "FLUSHALL").await;
    let snapshot = third.consensus().with_state(Keyspace::snapshot);
    let mut restore = Restore::new(Limits::default());
    for chunk in snapshot.chunks() {
        assert!(!chunk.windows(7).any(|bytes| bytes == b"hunter2"));
        restore.feed(&chunk).unwrap();
    }
    let restored = restore.finish().unwrap();
    assert_eq!(names(&restored), ["default", "made", "new"]);
    assert_eq!(restored.snapshot().digest(), snapshot.digest());
}

#[test]
fn a_relative_users_file_is_found_beside_the_configuration() {
    let folder = tempfile::tempdir().unwrap();
    // The working directory has the second file too, and neither has the third.
    let names = ["users.acl", "Cargo.toml", "missing.acl"];
    names[..2].iter().for_each(|name| std::fs::write(folder.path().join(name), "").unwrap());
    let found = names.map(|name| {
        let mut cluster = config::ClusterConfig::default();
        cluster.users_file.replace(name.into());
        cluster.locate_users(&folder.path().join("node.toml"));
        cluster.users_file.unwrap()
    });
    assert_eq!(found, [folder.path().join(names[0]), names[1].into(), names[2].into()]);
}
