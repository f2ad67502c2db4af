//! Tests of the verdict on made-up facts. `fleet/tests/health.rs` has those with real nodes.

use std::net::SocketAddr;

use quorate_base::ids::{NodeId, Placement};

use super::*;
use crate::node::status::{ProcessState, Role, State};

const NOW_MS: u64 = 10_000_000;

fn address(machine: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, machine], 7370))
}

fn process(number: u64, name: &str, machine: u8, state: ProcessState) -> Process {
    let host = format!("m{machine}");
    let name = format!("{} (pid {number})", if name.is_empty() { &host } else { name });
    let placement =
        Placement { name: String::new(), address: address(machine), host, zone: String::new() };
    Process::new(NodeId::from_random(number), name, placement, state)
}

/// A fleet with a voter on each of `machines`. The first one judges.
struct Scene {
    node: NodeStatus,
    processes: Vec<Process>,
}

impl Scene {
    fn new(machines: &[u8]) -> Self {
        let voter = |(number, machine): (u64, &u8)| Process {
            role: Some(Role::Follower),
            is_listed: true,
            ..process(number, "", *machine, ProcessState::Running)
        };
        let processes: Vec<_> = (1..).zip(machines).map(voter).collect();
        let node = NodeStatus {
            id: processes[0].id,
            name: String::new(),
            address: processes[0].address,
            state: State::Ready,
            reason: None,
            certificate_expires_ms: None,
            stalled_ms: None,
            copy: true,
            gateway: None,
        };
        Self { node, processes }
    }

    /// Judges it with seeds that list the machines up to `listed`, and have for `seconds`.
    fn judge(
        &self,
        (listed, is_automatic, seconds): (u8, bool, u64),
        change: fn(&mut Facts<'_>),
    ) -> HealthStatus {
        let seed = |machine| ListedSeed {
            address: address(machine),
            is_automatic,
            is_served: false,
            node: None,
            has_answered: true,
            unchanged_for: Duration::from_secs(seconds),
        };
        let mut facts = Facts {
            node: &self.node,
            processes: &self.processes,
            complaints: Vec::new(),
            has_leader: self.node.state == State::Ready,
            voters: self.processes.len(),
            voters_max: 5,
            seeds: (1..=listed).map(seed).collect(),
            bootstrap_expect: 0,
            has_shrunk: false,
            fallback: Fallback::Wait,
            is_durable: false,
            usage: None,
            now_ms: NOW_MS,
        };
        change(&mut facts);
        let (health, problems) = notices::judge(&facts);
        assert_eq!(problems.is_empty(), health.severity < Severity::Warning, "{health:?}");
        health
    }
}

#[test]
fn a_missing_machine_is_a_problem_only_if_the_fleet_would_survive_more_with_it() {
    use Severity::{Note, Ok, Warning};
    let plain: fn(&mut Facts<'_>) = |_| {};
    let store: fn(&mut Facts<'_>) = |it| it.fallback = Fallback::Store;
    let fixed = |listed| (listed, false, 0);
    let dns = |listed, seconds| (listed, true, seconds);
    for (what, machines, seeds, change, expected) in [
        ("all three run", &[1, 2, 3][..], fixed(3), plain, Ok),
        ("one of three is missing", &[1, 2], fixed(3), plain, Warning),
        ("its vote went to a neighbour", &[1, 1, 2], fixed(3), plain, Warning),
        ("only one machine is left", &[1, 1, 1], fixed(3), plain, Warning),
        ("its address was removed", &[1, 2], fixed(2), plain, Note),
        ("one of four is missing", &[1, 2, 3], fixed(4), plain, Note),
        ("two of five are missing", &[1, 2, 3], fixed(5), plain, Warning),
        ("two machines have a store", &[1, 2], fixed(2), store, Ok),
        ("one of those is missing", &[1], fixed(2), store, Warning),
        ("DNS lists the old containers of a deploy", &[1, 2, 3], dns(6, 600), plain, Ok),
        ("DNS has not dropped a machine yet", &[1, 2], dns(3, 5), plain, Note),
        ("DNS keeps listing it", &[1, 2], dns(3, 600), plain, Warning),
        ("DNS has dropped one of three", &[1, 2], dns(2, 600), |it| it.has_shrunk = true, Warning),
        ("a scale-down has left three", &[1, 2, 3], dns(3, 600), |it| it.has_shrunk = true, Ok),
        ("one process runs", &[1], fixed(0), plain, Ok),
        ("one machine has two processes", &[1, 1], fixed(0), plain, Ok),
        ("those have data folders", &[1, 1], fixed(0), |it| it.is_durable = true, Note),
    ] {
        let health = Scene::new(machines).judge(seeds, change);
        assert_eq!(health.severity, expected, "{what}: {health:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_scale_down_is_remembered_for_a_while_and_the_overlap_of_a_deploy_is_not() {
    let at = |minutes: u64| Instant::now() + Duration::from_secs(60 * minutes);
    let mut size = PastSize::default();
    for (minute, machines) in [(0, 2), (20, 4), (23, 4), (24, 2)] {
        size.record(machines, at(minute));
    }
    assert!(!size.has_shrunk(at(25)));
    for (minute, machines) in [(30, 3), (50, 3), (51, 2)] {
        size.record(machines, at(minute));
    }
    assert_eq!([size.has_shrunk(at(52)), size.has_shrunk(at(90))], [true, false]);
}

#[test]
fn the_advice_in_a_halt_fits_the_settings() {
    let mut scene = Scene::new(&[1, 2, 3]);
    (scene.node.state, scene.node.reason) = (State::Halted, Some("no leader".to_owned()));
    scene.processes[1].state = ProcessState::Died;
    scene.processes[2].state = ProcessState::Silent;
    type Change = fn(&mut Facts<'_>);
    let cases: [(Change, &str); 4] = [
        (|_| {}, "Leave the survivors running"),
        (|it| it.is_durable = true, "with their data folders"),
        (|it| it.fallback = Fallback::Store, "lease in the store"),
        (|it| it.fallback = Fallback::After(Duration::from_secs(7)), "by themselves after 7s"),
    ];
    for (change, advice) in cases {
        let first = &scene.judge((3, false, 0), change).notices[0];
        assert!(first.title.starts_with("Reads and writes are refused: 1 of 3"), "{first:?}");
        assert!(first.cause.starts_with("Missing: m2 (pid 2) and m3 (pid 3)."), "{first:?}");
        assert!(first.remedy.contains(advice), "{first:?}");
    }
}

/// Returns the numbers of the listed processes. Each is a name, a machine, and how many seconds ago
/// it has joined and died, or 0 without such an event.
fn listed(all: &[(&str, u8, u64, u64)]) -> Vec<u64> {
    let ago = |seconds: u64| (seconds > 0).then(|| NOW_MS - 1_000 * seconds);
    let make = |(number, &(name, machine, joined, died)): (u64, &(&str, u8, u64, u64))| {
        let state = if died > 0 { ProcessState::Died } else { ProcessState::Running };
        Process {
            joined_ms: ago(joined),
            ended_ms: ago(died),
            ..process(number, name, machine, state)
        }
    };
    let mut all: Vec<_> = (1..).zip(all).map(make).collect();
    processes::mark_listed(&mut all, NOW_MS);
    (1..).zip(all).filter(|(_, it)| it.is_listed).map(|(number, _)| number).collect()
}

#[test]
fn a_successor_takes_the_place_of_a_crashed_process() {
    assert_eq!(listed(&[("game-1", 1, 3_600, 20), ("game-1", 1, 15, 0)]), [2]);
    assert_eq!(listed(&[("game", 1, 3_600, 50), ("game", 1, 40, 20)]), [2], "it crashed twice");
    assert_eq!(listed(&[("", 1, 3_600, 20), ("", 1, 15, 0)]), [2]);
    assert_eq!(listed(&[("", 1, 3_600, 20), ("", 2, 30, 0)]), [2], "it was killed in a deploy");
    assert_eq!(listed(&[("", 1, 0, 20), ("", 2, 30, 0)]), [2]);
    assert_eq!(listed(&[("pod-a", 1, 3_600, 20), ("pod-b", 2, 15, 0)]), [2]);
}

#[test]
fn a_crash_without_a_successor_stays_for_ten_minutes() {
    assert_eq!(listed(&[("", 1, 3_600, 20), ("", 2, 3_600, 0)]), [1, 2]);
    assert_eq!(listed(&[("", 1, 60, 20), ("", 2, 59, 0)]), [1, 2], "they started together");
    assert_eq!(listed(&[("", 1, 0, 20), ("", 1, 30, 0)]), [1, 2]);
    assert_eq!(listed(&[("", 1, 0, 20), ("", 2, 30, 0), ("", 3, 29, 0)]), [1, 2, 3]);
    assert_eq!(listed(&[("one", 1, 3_600, 20), ("two", 1, 10, 0)]), [1, 2]);
    assert_eq!(listed(&[("", 1, 3_600, 21), ("", 2, 3_600, 20), ("", 3, 10, 0)]), [2, 3]);
    assert_eq!(listed(&[("", 1, 3_600, 601), ("", 2, 3_600, 0)]), [2]);
}
