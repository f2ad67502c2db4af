//! Tests of how a cluster agrees on its feature level (the version of its formats and commands) and
//! its shared settings, and of messages that a node cannot decode.

use quorate_base::codec;
use quorate_data::command::settings::{Setting, Settings};
use quorate_net::transport::Class;
use quorate_raft::replica::wire::BatchRejection;

use super::lease::{group, leads};
use super::*;

const DAY: Duration = LEVEL_WAIT;

fn supporting(supported: Level) -> LocalSettings {
    let capacity = Capacity { value_max: 31 << 20, state_max: u64::MAX };
    let configured = Settings::default();
    let level_wait = Duration::from_secs(20);
    LocalSettings {
        configured,
        capacity,
        budget: Budget::default(),
        supported,
        allowed: Level::NEWEST,
        level_wait,
        policy: FleetPolicy::default(),
    }
}

fn configured(setting: Setting, text: &str) -> LocalSettings {
    let configured = Settings::default().with([(setting, setting.parse(text).unwrap())]);
    LocalSettings { configured, level_wait: DAY, ..supporting(Level::NEWEST) }
}

async fn start_node(network: &MemoryNetwork, number: u8, features: LocalSettings) -> TestNode {
    let store = Store::in_memory(NodeId::from_random(u64::from(number)));
    start_as(network, number, Config::default(), &Place::Nowhere, store, (features, "")).await
}

async fn join(node: &TestNode, member: &TestNode) {
    let seed = Candidate { formation: member.consensus.formation(), ..member.candidate.clone() };
    node.consensus.step_towards_cluster(&[seed], None).await;
}

async fn start_and_join(
    network: &MemoryNetwork,
    number: u8,
    features: LocalSettings,
    member: &TestNode,
) -> TestNode {
    let node = start_node(network, number, features).await;
    join(&node, member).await;
    until("a session", || node.consensus.session().is_some()).await;
    node
}

/// Bootstraps a cluster on the first node and joins the others in order.
async fn fleet(network: &MemoryNetwork, members: &[LocalSettings]) -> Vec<TestNode> {
    let mut nodes = vec![start_node(network, 1, members[0]).await];
    nodes[0].consensus.form_alone().await.unwrap();
    until("a session", || nodes[0].consensus.session().is_some()).await;
    for (number, features) in (2..).zip(&members[1..]) {
        nodes.push(start_and_join(network, number, *features, &nodes[0]).await);
    }
    let voters = members.len().min(3);
    until("voters", || nodes.iter().all(|it| it.consensus.shared.replica.voters().len() == voters))
        .await;
    nodes
}

fn request(line: &str) -> Request {
    let words: Vec<_> = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    Request::One(Operation::new(0, Command::parse(&words).unwrap()))
}

async fn run(node: &TestNode, line: &str) -> Reply {
    node.consensus.submit(vec![request(line)]).await.unwrap().remove(0)
}

fn error(reply: &Reply) -> String {
    let Reply::Error(error) = reply else { panic!("{reply:?}") };
    error.to_string()
}

async fn retire(node: TestNode) {
    node.consensus.leave().await;
    node.consensus.stop().await;
    node.transport.close("leaving").await;
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_is_at_the_highest_level_before_its_first_session() {
    let network = MemoryNetwork::new(1);
    let nodes = [node(&network, 1).await, node(&network, 2).await, node(&network, 3).await];
    form(&nodes).await;
    assert!(nodes.iter().all(|node| node.consensus.level() == Level::NEWEST));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_new_command_is_refused_while_any_member_is_too_old_and_other_writes_go_on() {
    let old = supporting(Level::MINIMUM);
    let new = supporting(Level::NEWEST);
    // The old node is the leader, a voter or an observer.
    let capped = LocalSettings { allowed: Level::MINIMUM, ..new };
    for (members, expected) in [
        (vec![old, new, new], "node-1 is too old"),
        (vec![capped, old, new], "node-2 is too old"),
        (vec![capped, new, new, old], "node-4 is too old"),
        (vec![capped, new, new], "node-1 has cluster.feature_level_max = 5"),
    ] {
        let network = MemoryNetwork::new(1);
        let nodes = fleet(&network, &members).await;
        let requests = ["INCR n", "QUORATE.UPGRADE", "INCR n"].map(request);
        let replies = nodes[2].consensus.submit(requests.into()).await.unwrap();
        assert!(error(&replies[1]).contains(expected), "{replies:?}");
        assert_eq!([&replies[0], &replies[2]], [&Reply::Integer(1), &Reply::Integer(2)]);
        tokio::time::sleep(new.level_wait * 2).await;
        for node in &nodes {
            assert_eq!(node.consensus.level(), Level::MINIMUM);
            write(node, "f", "v").await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_with_a_lower_cap_holds_even_the_minimum_level_until_it_leaves() {
    let network = MemoryNetwork::new(1);
    let new = LocalSettings { level_wait: DAY, ..supporting(Level::NEWEST) };
    let capped = LocalSettings { allowed: Level::V0_4, ..supporting(Level::MINIMUM) };
    let mut nodes = fleet(&network, &[capped, new, new, new]).await;
    let refusal = error(&run(&nodes[1], "PFADD visitors ann").await);
    assert!(refusal.contains("node-1 has cluster.feature_level_max = 4"), "{refusal}");
    let obstacle = nodes[1].consensus.obstacle_to_minimum_level().await;
    assert_eq!(obstacle.as_deref(), Some("node node-1 has cluster.feature_level_max = 4"));
    retire(nodes.remove(0)).await;
    until("the level", || nodes.iter().all(|it| it.consensus.level() == Level::MINIMUM)).await;
    network.isolate(nodes[2].candidate.placement.address);
    assert_eq!(nodes[0].consensus.obstacle_to_minimum_level().await, None);
}

#[tokio::test(start_paused = true)]
async fn the_delay_before_a_level_upgrade_survives_a_leader_change() {
    let network = MemoryNetwork::new(1);
    let new = supporting(Level::NEWEST);
    let mut nodes = fleet(&network, &[supporting(Level::MINIMUM), new, new, new]).await;
    retire(nodes.remove(0)).await;
    let upgraded = Instant::now();
    tokio::time::sleep(new.level_wait * 3 / 4).await;
    assert_eq!(nodes[0].consensus.level(), Level::MINIMUM);
    let leader = nodes.iter().position(|node| leads(&node)).unwrap();
    retire(nodes.remove(leader)).await;
    until("the level", || nodes.iter().all(|node| node.consensus.level() == Level::NEWEST)).await;
    assert!(
        (new.level_wait..new.level_wait * 3 / 2).contains(&upgraded.elapsed()),
        "the wait began again"
    );
}

#[tokio::test(start_paused = true)]
async fn a_new_command_raises_the_level_and_an_old_node_is_then_told_why_it_cannot_join() {
    let network = MemoryNetwork::new(1);
    let new = LocalSettings { level_wait: DAY, ..supporting(Level::NEWEST) };
    let mut nodes = fleet(&network, &[supporting(Level::MINIMUM), new, new, new]).await;
    retire(nodes.remove(0)).await;
    let has_forgotten = |node: &TestNode| {
        !node.consensus.shared.requests.members().contains_key(&NodeId::from_random(1))
    };
    until("the removal of the old node", || nodes.iter().all(has_forgotten)).await;
    let follower = nodes.iter().find(|node| !leads(node)).unwrap();
    assert_eq!(run(follower, "QUORATE.UPGRADE").await, Reply::Integer(6));
    let late = start_node(&network, 9, supporting(Level::MINIMUM)).await;
    join(&late, follower).await;
    let reason = late.transport.refusal().unwrap();
    assert!(
        ["node-9 is too old", "level 5", "level 6"].iter().all(|it| reason.contains(it)),
        "{reason}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_with_other_settings_follows_its_cluster_at_each_level() {
    for allowed in [Level::MINIMUM, Level::NEWEST] {
        let network = MemoryNetwork::new(1);
        let small = LocalSettings { allowed, ..configured(Setting::ValueMax, "64KiB") };
        let first = fleet(&network, &[small]).await.remove(0);
        assert!(error(&run(&first, "SETRANGE k 70000 x").await).contains("limit 65536"));
        let other = configured(Setting::HeartbeatInterval, "100ms");
        let late = start_and_join(&network, 2, other, &first).await;
        assert_eq!(late.consensus.settings(), small.configured);
        let at = late.consensus.confirm_read().await.unwrap();
        assert_eq!(late.consensus.read(at, &[request("EXISTS k")]), [Reply::Integer(0)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_configuration_takes_effect_when_the_last_member_has_it() {
    let network = MemoryNetwork::new(1);
    let slow = configured(Setting::HeartbeatInterval, "100ms");
    let mut nodes = fleet(&network, &[supporting(Level::NEWEST), slow, slow]).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(nodes[1].consensus.settings(), Settings::default());
    retire(nodes.remove(0)).await;
    let has_new_timing = |node: &TestNode| {
        node.consensus.shared.replica.engines.timing() == Timing::from_settings(&slow.configured)
    };
    until("the new times", || nodes.iter().all(has_new_timing)).await;
    write(&nodes[0], "f", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn changing_timeouts_fails_no_write_and_ends_no_session() {
    let network = MemoryNetwork::new(1);
    let nodes = fleet(&network, &[supporting(Level::NEWEST); 4]).await;
    let sessions = nodes[0].consensus.shared.replica.state.open_sessions();
    let mut count = 0;
    for (heartbeat, min, max, session) in
        [("1s", "4s", "8s", "10s"), ("20ms", "80ms", "160ms", "1s")]
    {
        let line = format!(
            "QUORATE.SET heartbeat_interval {heartbeat} election_timeout_min {min} election_timeout_max {max} session_timeout {session}"
        );
        assert_eq!(run(&nodes[1], &line).await, Reply::Ok);
        for node in nodes.iter().cycle().take(100) {
            count += 1;
            assert_eq!(run(node, "INCR n").await, Reply::Integer(count));
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
        for node in &nodes {
            assert_eq!(
                node.consensus.shared.replica.engines.timing(),
                nodes[1].consensus.shared.replica.timing()
            );
        }
    }
    assert_eq!(nodes[0].consensus.shared.replica.state.open_sessions(), sessions);
}

#[tokio::test(start_paused = true)]
async fn a_voter_keeps_its_promise_over_a_restart_of_its_engine() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let leader = nodes.iter().find(leads).unwrap();
    leader.consensus.confirm_read().await.unwrap();
    let line =
        "QUORATE.SET heartbeat_interval 5ms election_timeout_min 10ms election_timeout_max 20ms";
    assert_eq!(run(leader, line).await, Reply::Ok);
    let others: Vec<_> = nodes.iter().filter(|node| !leads(node)).collect();
    let has_new_timing = |node: &&TestNode| {
        node.consensus.shared.replica.engines.timing().heartbeat.as_millis() == 5
    };
    poll_until(Duration::from_millis(1), "the new times", || others.iter().all(has_new_timing))
        .await;
    network.isolate(leader.candidate.placement.address);
    poll_until(Duration::from_millis(1), "another leader", || others.iter().any(leads)).await;
    assert!(leader.consensus.shared.requests.confirm_by_lease().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_follower_reports_undecodable_entries_until_it_makes_progress() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let leader = nodes.iter().find(leads).unwrap();
    let follower = nodes.iter().find(|node| !leads(node)).unwrap();
    let links = &leader.consensus.shared.replica.links;
    let peer = links.peer(follower.candidate.node, &follower.candidate.placement);
    for (class, expected) in [(Class::Append, "log entries"), (Class::Snapshot, "a snapshot")] {
        let (mut sender, ..) = links.transport.open(&peer, links.purpose(class)).await.unwrap();
        sender.send(Bytes::from_static(&[1, 200, 200])).await.unwrap();
        until("a reason", || {
            follower.consensus.stuck_reason().is_some_and(|it| it.contains(expected))
        })
        .await;
        write(follower, "f", "v").await.unwrap();
        assert_eq!(follower.consensus.stuck_reason(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_refuses_a_forwarded_write_that_it_cannot_read() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let leader = nodes.iter().find(leads).unwrap();
    let follower = nodes.iter().find(|node| !leads(node)).unwrap();
    let links = &follower.consensus.shared.replica.links;
    let peer = links.peer(leader.candidate.node, &leader.candidate.placement);
    let opened = links.transport.open(&peer, links.purpose(Class::Forward)).await;
    let (mut sender, mut receiver, _) = opened.unwrap();
    // Session, serial, acknowledged, and one request of a kind that does not exist.
    let session = follower.consensus.session().unwrap();
    sender.send(codec::encode(&(session, 7_u64, 6_u64, 1_u64, 99_u32))).await.unwrap();
    let answer: BatchRejection =
        codec::decode(&receiver.receive().await.unwrap().unwrap()).unwrap();
    assert_eq!(answer.refused_from, Some(7));
    write(follower, "f", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_restarted_engine_promises_nothing_before_it_has_heard_its_leader() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let follower = nodes.iter().find(|node| !leads(node)).unwrap();
    network.isolate(follower.candidate.placement.address);
    let shared = &follower.consensus.shared;
    let slow = configured(Setting::HeartbeatInterval, "100ms").configured;
    shared.replica.state.settings.send_modify(|followed| followed.in_effect = slow);
    until("the new times", || shared.replica.engines.timing() == Timing::from_settings(&slow))
        .await;
    let Answer::GivenVote { holds_for, .. } = shared.requests.report_vote().await else {
        panic!("no vote")
    };
    assert_eq!(holds_for, Duration::ZERO);
}

fn holding(mib: u64) -> LocalSettings {
    let budget = Budget { process: Some((4 * mib) << 20), ..Budget::default() };
    LocalSettings { budget, ..supporting(Level::NEWEST) }
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_never_lowers_the_limit_below_the_state() {
    let network = MemoryNetwork::new(1);
    let nodes = fleet(&network, &[holding(64)]).await;
    let limit = || nodes[0].consensus.usage().limit.unwrap();
    run(&nodes[0], "SETRANGE large 2200000 x").await;

    let small = start_node(&network, 2, holding(1)).await;
    join(&small, &nodes[0]).await;
    let reason = timeout(TEST_TIMEOUT, small.consensus.failed()).await.unwrap().to_string();
    assert!(reason.contains("2.1 MiB") && reason.contains("1.0 MiB"), "{reason}");
    assert_eq!(limit(), 64 << 20);

    let tight = start_and_join(&network, 3, holding(2), &nodes[0]).await;
    until("a lower limit", || limit() < 3 << 20).await;
    assert_eq!(run(&nodes[0], "SET new 1").await, Reply::Ok);
    retire(tight).await;
    until("the former limit", || limit() == 64 << 20).await;
}

#[tokio::test(start_paused = true)]
async fn a_refused_upgrade_does_not_pass_its_guard_on_to_the_next_request() {
    use quorate_data::command::users::{Caller, User, outdated};
    let network = MemoryNetwork::new(1);
    let new = supporting(Level::NEWEST);
    let nodes = fleet(&network, &[supporting(Level::MINIMUM), new, new]).await;
    let guard = Caller::new(&"deleted".into(), &User::default()).guard(2);
    let requests = vec![guard, request("QUORATE.UPGRADE"), request("INCR n"), request("INCR n")];
    let replies = nodes[2].consensus.submit(requests).await.unwrap();
    assert!(error(&replies[1]).contains("node-1 is too old"), "{replies:?}");
    assert_eq!(replies[2..], [outdated(), Reply::Integer(1)]);
    assert_eq!(nodes[2].consensus.level(), Level::MINIMUM);
}
