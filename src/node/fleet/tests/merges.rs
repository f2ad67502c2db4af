//! Tests of the merge after a split brain: which changes of the losing side are applied, saved as
//! conflicts, or ignored.

use bytes::Bytes;
use futures_util::FutureExt;
use quorate_base::ordered::OrdMap;
use quorate_cluster::DivergedState;
use quorate_data::command::function::{FunctionCommand, Policy};
use quorate_data::command::settings::Setting;
use quorate_data::command::users::{Rules, UsersChange};
use quorate_data::command::{Operation, Request};
use quorate_data::keyspace::merge::{Item, Scope};
use quorate_data::keyspace::{Keyspace, Limits, Restore};
use quorate_data::rdb::FileReader;

use super::*;
use crate::node::fleet::merge::merge;

async fn change_users(node: &Node, change: UsersChange) {
    let replies = node.execute(vec![change.into()]).await;
    assert!(matches!(replies[0], Ok(Reply::Ok | Reply::Integer(1))), "{replies:?}");
}

async fn set_user(node: &Node, name: &'static str, rules: &'static str) {
    let words: Vec<_> = rules.split(' ').map(Bytes::from).collect();
    change_users(node, UsersChange::Set(name.into(), Rules::parse(&words).unwrap())).await;
}

/// Creates or changes a user, a library, a claim and a key of this name.
async fn create(node: &Node, name: &'static str) {
    set_user(node, name, "on >secret ~a:* +get (~b:* +set)").await;
    let code =
        format!("#!lua name={name}\nredis.register_function('{name}', function() return 1 end)");
    let load = FunctionCommand::Load { code: code.into(), policy: Policy::Replace };
    assert_eq!(node.command(load.into()).await, Ok(bulk(name)));
    let claim = node.claim(name.as_bytes()).await.unwrap().unwrap();
    claim.release(Some("save".into())).await.unwrap();
    exec(node, &format!("SET {name} 1")).await;
}

async fn delete(node: &Node, name: &'static str) {
    change_users(node, UsersChange::Delete(vec![name.into()])).await;
    assert_eq!(exec(node, &format!("FUNCTION DELETE {name}")).await, Reply::Ok);
    node.claim(name.as_bytes()).await.unwrap().unwrap().finish().await.unwrap();
    exec(node, &format!("DEL {name}")).await;
}

/// Returns whether the user, the library, the claim and the key exist.
async fn exists(node: &Node, name: &str) -> [bool; 4] {
    let library = exec(node, &format!("FCALL {name} 0")).await == Reply::Integer(1);
    let claim = node.saved(name.as_bytes()).await.unwrap().is_some();
    let key = exec(node, &format!("EXISTS {name}")).await == Reply::Integer(1);
    [state(node).users().get(name.as_bytes()).is_some(), library, claim, key]
}

fn state(node: &Node) -> Keyspace {
    node.consensus().with_state(Keyspace::fork)
}

fn copy_of(node: &Node) -> DivergedState {
    let formation = node.consensus().formation().unwrap();
    let applied = node.consensus().applied_index();
    DivergedState {
        formation,
        applied,
        since: 0,
        keyspace: state(node),
        is_replaced: false,
        _guard: std::sync::Arc::default(),
    }
}

/// Starts two clusters that never meet.
async fn separate_clusters() -> (Node, Node) {
    let network = MemoryNetwork::new(1);
    let start = async |number| {
        let node = crate::node::tests::node(&network, number, &[], 1).await;
        node.ready().await;
        exec(&node, "QUORATE.UPGRADE").await;
        node
    };
    (start(1).await, start(2).await)
}

#[tokio::test(start_paused = true)]
async fn a_healed_split_merges_new_items_and_revives_no_deleted_ones() {
    let mut world = World::new(&[1, 2, 3]);
    world.config.cluster.lost_majority = LostMajority::Continue;
    let nodes = world.fleet(&[1, 2, 3]).await;
    let loser = &nodes[0];
    let winner = &nodes[1];
    for name in ["untouched", "touched", "revoked"] {
        create(loser, name).await;
    }
    let running = loser.claim(b"running").await;
    let ending = loser.claim(b"revoked").await;
    let running = running.unwrap().unwrap();
    let ending = ending.unwrap().unwrap();
    running.save("before".into()).await.unwrap();
    world.cut(&[1], &[2, 3]);
    wait_until("both sides serve", || formations(&nodes).len() == 2 && nodes.iter().all(is_ready))
        .await;
    delete(winner, "untouched").await;
    delete(winner, "touched").await;
    create(loser, "touched").await;
    create(loser, "new").await;
    running.save("during".into()).await.unwrap();
    ending.finish().await.unwrap();
    delete(loser, "revoked").await;
    assert_eq!(exec(loser, "QUORATE.SET key_max 1KiB").await, Reply::Ok);
    world.network.heal();
    wait_until("the merge ends", || has_problem(loser, "conflict")).await;
    assert!(
        has_problem(loser, "4 conflict, such as user 'touched'"),
        "{:?}",
        loser.fleet().problems()
    );
    assert!(has_problem(loser, "1 deletions are undone, such as 'revoked'"));
    assert_eq!(exists(winner, "new").await, [true; 4]);
    assert_eq!(exists(winner, "untouched").await, [false; 4]);
    assert_eq!(exists(winner, "touched").await, [false; 4]);
    assert_eq!(exists(winner, "revoked").await[..3], [false; 3]);
    assert_eq!(winner.saved(b"running").await, Ok(Some("during".into())));
    assert_eq!(winner.settings().get(Setting::KeyMax), 1024);
}

#[tokio::test(start_paused = true)]
async fn a_later_copy_of_a_branch_merges_only_newer_changes() {
    let (winner, loser) = separate_clusters().await;
    create(&loser, "first").await;
    let early = copy_of(&loser);
    merge(&winner, &early).await;
    assert_eq!(exists(&winner, "first").await, [true; 4]);
    let rules = |node| state(node).users().get(b"first").unwrap().describe(None);
    assert_eq!(rules(&winner), rules(&loser));
    delete(&winner, "first").await;
    assert_eq!(winner.vacant(b"").next().now_or_never(), None, "the marker is hidden");
    create(&loser, "second").await;
    for copy in [&early, &copy_of(&loser), &early] {
        merge(&winner, copy).await;
        assert_eq!(exists(&winner, "first").await, [false; 4]);
    }
    assert_eq!(exists(&winner, "second").await, [true; 4]);
    assert_eq!(winner.fleet().problems(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn snapshot_items_that_may_predate_the_fork_are_conflicts() {
    let (winner, loser) = separate_clusters().await;
    create(&loser, "old").await;
    let fork = state(&loser).revision();
    exec(&loser, "SET new 1").await;
    let mut restore = Restore::new(Limits::default());
    state(&loser).snapshot().chunks().for_each(|chunk| restore.feed(&chunk).unwrap());
    let scope = Scope { fork, ..Scope::default() };
    let difference = restore.finish().unwrap().difference(&state(&winner), scope);
    assert_eq!(difference.safe, [Item::Key(0, "new".into())].into());
    let kinds = [Item::User, Item::Library, Item::Claim];
    assert_eq!(difference.conflicts, kinds.map(|kind| kind("old".into())).into());
}

#[tokio::test(start_paused = true)]
async fn a_merge_names_the_deletions_that_it_undoes_even_if_they_are_forgotten() {
    let (node, _) = separate_clusters().await;
    exec(&node, "MSET same 1 changed 1 kept 1").await;
    let scope = Scope { fork: state(&node).revision(), ..Scope::default() };
    let side = |commands: &[&str]| {
        let mut side = state(&node);
        for words in commands {
            let request = Request::One(Operation::new(0, command(words)));
            side.apply_request(side.now(), &request);
        }
        side
    };
    let keys = |keys: &[(&'static str, bool)]| {
        OrdMap::from_iter(keys.iter().map(|(key, it)| (Item::Key(0, (*key).into()), *it)))
    };
    let winner = side(&["SET changed 2", "SET new 1"]);
    let undone = side(&["DEL same changed"]).difference(&winner, scope).undone;
    assert_eq!(undone, keys(&[("same", true), ("changed", true)]));
    // A flush of more keys than a state remembers makes it forget all deletions.
    let fill = (0..=16_384).fold("MSET".to_owned(), |words, key| words + &format!(" f{key} 1"));
    let undone = side(&[fill.as_str(), "FLUSHALL", "SET kept 1"]).difference(&winner, scope).undone;
    assert_eq!(undone, keys(&[("same", true), ("changed", false), ("new", false)]));
    let revived = side(&["SET changed 2"]).difference(&side(&[fill.as_str(), "FLUSHALL"]), scope);
    assert_eq!((revived.safe.len(), revived.undone), (1, keys(&[("changed", false)])));
    let key = Item::Key(2, "k".into());
    assert_eq!(key.deletion_line(true), "SELECT 2\nDEL \"k\"\nSELECT 0");
    assert_eq!(key.deletion_line(false), "# perhaps: SELECT 2; DEL \"k\"; SELECT 0");
}

/// Returns a task that ends if the users of `node` are ever open to all.
fn watch_for_opening(node: &Node) -> tokio::task::JoinHandle<bool> {
    let mut users = node.acl().subscribe();
    tokio::spawn(async move { users.wait_for(|known| known.users.is_open()).await.is_ok() })
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn the_port_of_a_node_that_yields_to_an_open_cluster_stays_closed() {
    // A merge carries a new password over. An old one that the winner has removed, it does not.
    for winner_changes in [false, true] {
        let mut world = World::new(&[1, 2, 3]);
        world.config.cluster.lost_majority = LostMajority::Continue;
        let nodes = world.fleet(&[1, 2, 3]).await;
        let loser = &nodes[0];
        let winner = &nodes[1];
        exec(loser, "QUORATE.UPGRADE").await;
        set_user(loser, "admin", "on >secret ~* &* +@all").await;
        if winner_changes {
            set_user(loser, "default", "resetpass >secret").await;
        }
        world.cut(&[1], &[2, 3]);
        let is_split = || formations(&nodes).len() == 2 && nodes.iter().all(is_ready);
        wait_until("both sides serve", is_split).await;
        match winner_changes {
            true => set_user(winner, "default", "nopass").await,
            false => set_user(loser, "default", "resetpass >secret").await,
        }
        let opening = watch_for_opening(loser);
        world.network.heal();
        until_one_cluster(&nodes).await;
        wait_until("the fleet is closed", || !state(winner).users().is_open()).await;
        wait_until("the port serves", || loser.acl().subscribe().borrow().is_current).await;
        assert!(!opening.is_finished());
        set_user(winner, "default", "nopass").await;
        wait_until("a command opens the port", || opening.is_finished()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_merge_weakens_the_authentication_of_neither_side() {
    for closed_wins in [true, false] {
        let (closed, open) = separate_clusters().await;
        set_user(&closed, "admin", "on >secret ~* &* +@all").await;
        set_user(&closed, "default", "off").await;
        set_user(&closed, "guest", "on nopass +ping").await;
        set_user(&open, "intruder", "on >mine ~* +@all").await;
        set_user(&open, "default", "on nopass").await;
        let (winner, loser) = if closed_wins { (&closed, &open) } else { (&open, &closed) };
        merge(winner, &copy_of(loser)).await;
        let users = state(winner).users().clone();
        assert!(!users.default_user().accepts(None, None) && users.get(b"admin").is_some());
        let refused = if closed_wins { "intruder" } else { "guest" };
        assert!(users.get(refused.as_bytes()).is_none() && has_problem(winner, refused));
    }
}

#[tokio::test(start_paused = true)]
async fn a_default_user_without_rights_gains_none() {
    let (limited, other) = separate_clusters().await;
    set_user(&limited, "default", "-@all").await;
    merge(&other, &copy_of(&limited)).await;
    assert!(!state(&other).users().default_user().is_unrestricted());
    set_user(&other, "default", ">mine +@all").await;
    merge(&limited, &copy_of(&other)).await;
    assert!(!state(&limited).users().default_user().is_unrestricted());
}

#[tokio::test(start_paused = true)]
async fn a_merge_evicts_no_key_of_the_winner() {
    for limited_wins in [true, false] {
        let (winner, loser) = separate_clusters().await;
        let (limited, count) = if limited_wins { (&winner, 60) } else { (&loser, 120) };
        let limit = "QUORATE.SET state_max 1MiB eviction_policy allkeys-lru";
        assert_eq!(exec(limited, limit).await, Reply::Ok);
        for number in 0..count {
            exec(&winner, &format!("SETRANGE kept:{number} 10000 x")).await;
            exec(&loser, &format!("SETRANGE brought:{number} 10000 x")).await;
        }
        merge(&winner, &copy_of(&loser)).await;
        let keys = async |pattern| {
            let Reply::Array(keys) = exec(&winner, pattern).await else { panic!("{pattern}") };
            keys.len()
        };
        assert_eq!(keys("KEYS kept:*").await, count);
        assert!(keys("KEYS brought:*").await > 30);
        assert!(has_problem(&winner, if limited_wins { "'brought:" } else { "cluster.state_max" }));
    }
}

#[tokio::test]
async fn a_replaced_copy_is_only_saved_and_a_failed_save_is_repeated() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.node.lock_dir = Some(folder.path().to_owned());
    let start = || Node::start(config.clone());
    let winner = start().await.unwrap();
    let loser = start().await.unwrap();
    tokio::join!(winner.ready(), loser.ready());
    create(&loser, "old").await;
    exec(&loser, "SET equal 1").await;
    exec(&winner, "SET equal 1").await;
    let copy = DivergedState { is_replaced: true, ..copy_of(&loser) };
    let stem = format!("split-{}-{}-{}", copy.formation, copy.applied, winner.id());
    let file = |extension| folder.path().join(&stem).with_added_extension(extension);
    std::fs::create_dir(file("rdb")).unwrap();
    tokio::join!(merge(&winner, &copy), async {
        wait_until("the failure is named", || has_problem(&winner, "cannot be saved")).await;
        std::fs::remove_dir(file("rdb")).unwrap();
    });
    assert!(has_problem(&winner, &stem));
    assert_eq!(exists(&winner, "old").await, [false; 4]);
    let bytes = std::fs::read(file("rdb")).unwrap();
    let mut keys = FileReader::new(&bytes[..]).unwrap();
    assert_eq!(keys.next_key().unwrap().unwrap().key, "old");
    assert!(keys.next_key().unwrap().is_none());
    let text = std::fs::read_to_string(file("txt")).unwrap();
    for line in [r#"ACL SETUSER "old" "reset" "on""#, "name=old\\n", r#"# claim "old" "save""#] {
        assert!(text.contains(line), "{text}");
    }
    tokio::join!(winner.leave(), loser.leave());
}

#[tokio::test(start_paused = true)]
async fn a_bound_value_that_the_winner_has_deleted_stays_deleted() {
    let mut world = World::new(&[1]);
    world.config.cluster.lost_majority = LostMajority::Continue;
    let nodes = world.fleet(&[1, 2, 3]).await;
    let bind = async |line| nodes[2].bound().command(command(line)).await.unwrap();
    bind("ZADD queue 1 ann 2 bob").await;
    world.cut(&[1, 2], &[3]);
    assert_eq!(exec(&nodes[0], "ZREM queue ann").await, Reply::Integer(1));
    wait_until("both sides serve", || formations(&nodes).len() == 2 && is_ready(&nodes[2])).await;
    bind("ZADD queue 3 cy").await;
    world.network.heal();
    until_one_cluster(&nodes).await;
    let queue = Reply::Array(vec![bulk("bob"), bulk("cy")]);
    until(&nodes[0], "ZRANGE queue 0 -1", &queue).await;
}
