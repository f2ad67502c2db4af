//! Tests of membership: real gossip over a network in memory, with a paused clock.
//!
//! `tests/integration/membership.rs` covers gossip over real QUIC.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;

use parking_lot::Mutex;
use quorate_base::ordered::OrdSet;
use tokio::time::timeout;

use super::*;

/// Delivers messages after a millisecond to whichever node is at an address.
#[derive(Clone, Default)]
struct Network(Arc<Mutex<NetworkState>>);

#[derive(Default)]
struct NetworkState {
    nodes: BTreeMap<SocketAddr, Weak<Membership>>,
    isolated: BTreeSet<SocketAddr>,
    /// Source, destination and size of each message sent.
    sent: Vec<(SocketAddr, SocketAddr, usize)>,
}

impl Network {
    fn wire(&self, from: SocketAddr) -> Wire {
        let network = self.clone();
        Wire::new(move |to, message| {
            network.0.lock().sent.push((from, to, message.len()));
            let network = network.clone();
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                let state = network.0.lock();
                let is_cut = state.isolated.contains(&from) || state.isolated.contains(&to);
                let target = state.nodes.get(&to).and_then(Weak::upgrade).filter(|_| !is_cut);
                drop(state);
                if let Some(target) = target {
                    target.receive(from, &message).unwrap();
                }
            });
        })
    }
}

/// A test node that runs only membership.
struct Node {
    membership: Arc<Membership>,
}

fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 7_400))
}

fn id(number: u8) -> NodeId {
    NodeId::from_random(number.into())
}

/// Starts node `number` with node 1 as its seed.
async fn start(network: &Network, number: u8) -> Node {
    start_as(network, number, id(number), 1).await
}

async fn start_as(network: &Network, number: u8, node: NodeId, generation: u64) -> Node {
    let address = address(number);
    let local = Own { cluster: "game".parse().unwrap(), node, generation, address };
    let facts = Facts::new(&format!("n{number}"), address, State::Joining);
    let seeds = vec!["10.0.0.1:7400".to_owned()];
    let wire = network.wire(address);
    let membership = Membership::start(Config::default(), local, wire, seeds, facts).await.unwrap();
    let membership = Arc::new(membership);
    network.0.lock().nodes.insert(address, Arc::downgrade(&membership));
    Node { membership }
}

impl Node {
    /// Waits until the view satisfies `condition` and returns the elapsed time.
    async fn wait_for(&self, limit: Duration, condition: impl Fn(&View) -> bool) -> Duration {
        let before = tokio::time::Instant::now();
        let mut changes = self.membership.changes();
        let seen = timeout(limit, changes.wait_for(|view| condition(view))).await;
        assert!(seen.is_ok(), "within {limit:?}, only {:#?}", self.membership.view());
        before.elapsed()
    }
}

fn alive(view: &View) -> Vec<NodeId> {
    view.values().filter(|member| member.alive).map(|member| member.id).collect()
}

async fn start_three(network: &Network) -> [Node; 3] {
    let nodes = [start(network, 1).await, start(network, 2).await, start(network, 3).await];
    for node in &nodes {
        let all = [id(1), id(2), id(3)];
        node.wait_for(Duration::from_secs(5), |view| alive(view) == all).await;
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn three_nodes_meet_through_one_seed_and_know_each_others_facts() {
    let network = Network::default();
    let [one, two, three] = start_three(&network).await;
    for node in [&one, &two] {
        let view = node.membership.view();
        assert_eq!(view[&id(3)].facts, Facts::new("n3", address(3), State::Joining));
    }
    three.membership.set_state(State::Ready).await;
    three.membership.set_role("voter").await.unwrap();
    three.membership.set_formation(FormationId::first(9)).await;
    three.membership.set_fact("load", "7").await.unwrap();
    let has_facts = |view: &View| {
        let facts = &view[&id(3)].facts;
        facts.state == State::Ready
            && facts.role == "voter"
            && facts.formation == Some(FormationId::first(9))
            && facts.others.get("load").is_some_and(|load| load == "7")
    };
    three.wait_for(Duration::from_millis(100), has_facts).await;
    for node in [&one, &two] {
        node.wait_for(Duration::from_secs(2), has_facts).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_killed_node_is_seen_dead_and_the_others_alive() {
    let network = Network::default();
    let [one, two, three] = start_three(&network).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    drop(three);
    for node in [&one, &two] {
        let gone = |view: &View| alive(view) == [id(1), id(2)];
        let elapsed = node.wait_for(Duration::from_secs(5), gone).await;
        assert!(elapsed < Duration::from_secs(4), "{elapsed:?}");
        assert_eq!(node.membership.view()[&id(3)].facts.name, "n3");
    }
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(alive(&one.membership.view()), [id(1), id(2)]);
    // A restart at the same address joins as a new node.
    let restarted = start_as(&network, 3, id(33), 1).await;
    let back = |view: &View| alive(view) == [id(1), id(2), id(33)];
    for node in [&one, &two, &restarted] {
        node.wait_for(Duration::from_secs(5), back).await;
    }
    // The dead instance is eventually forgotten.
    let grace = Config::default().dead_grace;
    one.wait_for(grace + Duration::from_secs(60), |view| !view.contains_key(&id(3))).await;
    assert_eq!(alive(&one.membership.view()), [id(1), id(2), id(33)]);
}

#[tokio::test(start_paused = true)]
async fn a_leaver_is_seen_leaving_before_it_is_gone() {
    let network = Network::default();
    let [one, two, three] = start_three(&network).await;
    three.membership.leave().await;
    for node in [&one, &two] {
        let member = &node.membership.view()[&id(3)];
        assert_eq!((member.facts.state, member.alive), (State::Leaving, true));
    }
    drop(three);
    one.wait_for(Duration::from_secs(5), |view| !view[&id(3)].alive).await;
    assert_eq!(one.membership.view()[&id(3)].facts.state, State::Leaving);
}

#[tokio::test(start_paused = true)]
async fn view_shows_newest_generation_of_a_node() {
    let network = Network::default();
    let [one, two, three] = start_three(&network).await;
    drop(three);
    let restarted = start_as(&network, 4, id(3), 2).await;
    for node in [&one, &two, &restarted] {
        let moved = |view: &View| {
            view.get(&id(3)).is_some_and(|m| m.alive && m.facts.address == address(4))
        };
        node.wait_for(Duration::from_secs(10), moved).await;
        assert_eq!(node.membership.view().len(), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_node_comes_back_when_the_cut_is_healed() {
    let network = Network::default();
    let [one, _two, three] = start_three(&network).await;
    network.0.lock().isolated.insert(address(3));
    one.wait_for(Duration::from_secs(10), |view| !view[&id(3)].alive).await;
    three.wait_for(Duration::from_secs(10), |view| alive(view) == [id(3)]).await;
    network.0.lock().isolated.clear();
    let all = [id(1), id(2), id(3)];
    one.wait_for(Duration::from_secs(10), |view| alive(view) == all).await;
    three.wait_for(Duration::from_secs(10), |view| alive(view) == all).await;
}

#[tokio::test(start_paused = true)]
async fn termination_is_reported_and_facts_are_bounded() {
    let network = Network::default();
    let one = start(&network, 1).await;
    let waiting = timeout(Duration::from_secs(1), one.membership.stopped()).await;
    assert!(waiting.is_err(), "it has not stopped");
    let long = "x".repeat(VALUE_MAX + 1);
    let error = one.membership.set_fact("load", &long).await.unwrap_err().to_string();
    assert_eq!(error, "text of a fact of 1025 exceeds the limit of 1024");
    let mut result = Ok(());
    for n in 0..FACTS_MAX {
        result = result.and(one.membership.set_fact(&format!("fact{n}"), "").await);
    }
    assert!(result.unwrap_err().to_string().contains("limit of 64"));
    one.membership.set_formation(FormationId::first(1)).await;
    one.membership.engine().unwrap().0.abort();
    let error = timeout(Duration::from_secs(1), one.membership.stopped()).await.unwrap();
    assert!(matches!(error, Error::Stopped { .. }));
}

#[tokio::test(start_paused = true)]
async fn gossip_survives_oversized_digest() {
    let network = Network::default();
    let [one, two, _three] = start_three(&network).await;
    // Each digest fits in a message, but their union does not.
    for first in [0x10_000, 0x20_000, 0x30_000] {
        let syn = digest::tests::syn("game", first, 600);
        one.membership.receive(address(9), &syn).unwrap();
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    let all = [id(1), id(2), id(3), id(4)];
    let four = start(&network, 4).await;
    for node in [&one, &two, &four] {
        node.wait_for(Duration::from_secs(20), |view| {
            all.iter().all(|id| alive(view).contains(id))
        })
        .await;
    }
    let ended = timeout(Duration::from_secs(1), one.membership.stopped()).await;
    assert!(ended.is_err(), "{ended:?}");
}

/// Marks exactly these nodes as linked to each other.
fn link(nodes: &[Node]) {
    for node in nodes {
        let others = nodes.iter().map(|it| it.membership.id());
        node.membership.set_linked(&others.filter(|id| *id != node.membership.id()).collect());
    }
}

/// Starts `count` linked nodes and waits for their gossip to slow down.
async fn idle_fleet(network: &Network, count: u8) -> Vec<Node> {
    let mut nodes = Vec::new();
    for number in 1..=count {
        nodes.push(start(network, number).await);
    }
    link(&nodes);
    for node in &nodes {
        node.wait_for(Duration::from_secs(10), |view| alive(view).len() == usize::from(count))
            .await;
    }
    tokio::time::sleep(Duration::from_secs(11)).await;
    nodes
}

async fn sent_within(network: &Network, time: Duration) -> Vec<(SocketAddr, SocketAddr, usize)> {
    network.0.lock().sent.clear();
    tokio::time::sleep(time).await;
    std::mem::take(&mut network.0.lock().sent)
}

#[tokio::test(start_paused = true)]
async fn linked_nodes_gossip_rarely_but_spread_changes_quickly() {
    let network = Network::default();
    let nodes = idle_fleet(&network, 24).await;
    let mut changes = nodes[0].membership.changes();
    changes.mark_unchanged();
    let sent = sent_within(&network, Duration::from_secs(60)).await;
    assert!(sent.len() <= 2 * 60 * nodes.len(), "{} messages", sent.len());
    assert!(!changes.has_changed().unwrap(), "nobody seemed dead meanwhile");
    nodes[9].membership.set_state(State::Ready).await;
    let started = tokio::time::Instant::now();
    for node in &nodes {
        let remaining = Duration::from_secs(2).saturating_sub(started.elapsed());
        node.wait_for(remaining, |view| view[&id(10)].facts.state == State::Ready).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_dies_with_its_link_and_its_last_heartbeats_do_not_bring_it_back() {
    let network = Network::default();
    let mut nodes = idle_fleet(&network, 8).await;
    nodes.pop();
    link(&nodes);
    for node in &nodes {
        node.wait_for(Duration::from_millis(100), |view| !view[&id(8)].alive).await;
    }
    let mut changes = nodes[0].membership.changes();
    let back = timeout(Duration::from_secs(60), changes.wait_for(|view| view[&id(8)].alive)).await;
    assert!(back.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_link_lives_by_its_heartbeats() {
    let network = Network::default();
    let nodes = idle_fleet(&network, 8).await;
    for (node, lost) in [(1, 2), (2, 1)] {
        let others = (1..=8).filter(|number| ![node, lost].contains(number));
        nodes[usize::from(node) - 1].membership.set_linked(&others.map(id).collect());
    }
    tokio::time::sleep(Duration::from_secs(4)).await;
    let mut changes = nodes[0].membership.changes();
    let gone = timeout(Duration::from_secs(60), changes.wait_for(|view| !view[&id(2)].alive)).await;
    assert!(gone.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_minute_after_many_deaths_messages_are_short_and_each_node_dials_one_of_the_dead() {
    let network = Network::default();
    let mut nodes = idle_fleet(&network, 15).await;
    nodes.truncate(3);
    link(&nodes);
    tokio::time::sleep(Duration::from_secs(60)).await;
    let sent = sent_within(&network, Duration::from_secs(4)).await;
    assert!(sent.iter().all(|(.., size)| *size < 200), "{sent:?}");
    let to_dead = sent.iter().filter(|(_, to, _)| *to > address(3));
    let dialled: BTreeSet<_> = to_dead.map(|(from, to, _)| (from, to)).collect();
    // Each node always dials one dead address, plus up to two in a slow round.
    assert!((3..=9).contains(&dialled.len()), "{dialled:?}");
    assert_eq!(nodes[0].membership.view().len(), 15, "the dead are still shown");
}

#[tokio::test(start_paused = true)]
async fn all_nodes_keep_dialling_dead_seedless_node() {
    let network = Network::default();
    let mut nodes = idle_fleet(&network, 8).await;
    nodes[7].membership.set_fact(SEEDLESS, "true").await.unwrap();
    for count in [7, 2] {
        tokio::time::sleep(Duration::from_secs(5)).await;
        nodes.truncate(count);
        link(&nodes);
    }
    nodes.push(start(&network, 9).await);
    link(&nodes);
    tokio::time::sleep(Duration::from_secs(120)).await;
    let sent = sent_within(&network, Duration::from_millis(400)).await;
    for from in [1, 2, 9] {
        assert!(sent.iter().any(|it| (it.0, it.1) == (address(from), address(8))), "{from}");
    }
}

/// Returns the number of messages from or to node `number` in the next minute.
async fn traffic_of(network: &Network, number: u8) -> usize {
    tokio::time::sleep(Duration::from_secs(1)).await;
    network.0.lock().sent.clear();
    tokio::time::sleep(Duration::from_secs(60)).await;
    let state = network.0.lock();
    state.sent.iter().filter(|(from, to, _)| [*from, *to].contains(&address(number))).count()
}

#[tokio::test(start_paused = true)]
async fn an_inactive_node_is_dropped_and_returns_with_its_new_facts() {
    let network = Network::default();
    let limit = Duration::from_secs(10);
    let [one, two, three] = start_three(&network).await;
    for pause in ["short", "long"] {
        three.membership.set_active(false).await;
        three.membership.set_role(pause).await.unwrap();
        let view = three.membership.view();
        assert_eq!((view.len(), view[&id(3)].facts.role.as_str()), (1, pause));
        for node in [&one, &two] {
            node.membership.withdraw(&view[&id(3)]);
            node.wait_for(limit, |view| view.len() == 2).await;
        }
        if pause == "long" {
            assert_eq!(traffic_of(&network, 3).await, 0);
            assert_eq!(one.membership.view().len(), 2);
        }
        three.membership.set_active(true).await;
        for node in [&one, &two, &three] {
            let is_back = |view: &View| alive(view).len() == 3 && view[&id(3)].facts.role == pause;
            node.wait_for(limit, is_back).await;
        }
    }
    assert!(timeout(limit, three.membership.stopped()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn an_inactive_seed_notes_its_callers_and_does_not_answer() {
    let network = Network::default();
    let one = start(&network, 1).await;
    one.membership.set_active(false).await;
    let two = start(&network, 2).await;
    assert!(traffic_of(&network, 1).await > 0);
    assert!(network.0.lock().sent.iter().all(|(from, ..)| *from == address(2)));
    assert_eq!(one.membership.recent_senders(), OrdSet::from([address(2)]));
    drop(two);
    assert_eq!(traffic_of(&network, 1).await, 0);
    assert!(one.membership.recent_senders().is_empty());
    timeout(Duration::ZERO, one.membership.leave()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_light_node_at_the_address_of_a_dead_member_is_left_alone() {
    let network = Network::default();
    let [one, two, three] = start_three(&network).await;
    drop(three);
    tokio::time::sleep(Duration::from_secs(5)).await;
    for node in [&one, &two] {
        node.membership.set_light(OrdSet::from([address(3)]));
    }
    assert_eq!(traffic_of(&network, 3).await, 0);
    one.membership.set_light(OrdSet::new());
    assert!(traffic_of(&network, 3).await > 0);
}

#[tokio::test(start_paused = true)]
async fn a_removed_fact_never_makes_chitchat_reset_a_new_node() {
    let network = Network::default();
    let one = start(&network, 1).await;
    one.membership.put("drains", "1").await;
    one.membership.remove("drains").await;
    tokio::time::sleep(Config::default().dead_grace * 2).await;
    let engine = one.membership.engine().unwrap();
    // A node that knows less than this version is reset, with a warning.
    assert_eq!(engine.0.chitchat().lock().await.self_node_state().last_gc_version(), 0);
}
