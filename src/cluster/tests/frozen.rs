//! Tests of reads on a leader whose machine and clocks were paused for a long time, while datagrams
//! to it were lost.
//!
//! Each node has its own runtime, so that its clock can be paused separately.

use futures_util::FutureExt;
use tokio::runtime::{Builder, Runtime};

use super::*;

const STEP: Duration = Duration::from_millis(1);

struct Machines {
    network: MemoryNetwork,
    runtimes: Vec<Runtime>,
    nodes: Vec<Arc<TestNode>>,
    now: Duration,
    frozen: Option<usize>,
}

impl Machines {
    fn with_three_nodes(config: &Config) -> Self {
        let network = MemoryNetwork::stepped(1);
        let runtime = |_| Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtimes: Vec<_> = (0..3).map(runtime).map(Result::unwrap).collect();
        let start = |(number, runtime): (u8, &Runtime)| {
            Arc::new(runtime.block_on(node_with(&network, number, config.clone())))
        };
        let nodes: Vec<_> = (1..).zip(&runtimes).map(start).collect();
        let others: Vec<_> = nodes[1..].iter().map(|node| node.candidate.clone()).collect();
        let mut machines = Self { network, runtimes, nodes, now: Duration::ZERO, frozen: None };
        machines.run(0, |node| async move {
            let expect = Some(Expect { nodes: 3, voters: 3 });
            node.consensus.step_towards_cluster(&others, expect).await;
        });
        for number in 0..3 {
            machines.run(number, |node| async move {
                until("a session", || node.consensus.session().is_some()).await;
            });
        }
        machines
    }

    /// Steps every machine that is not frozen until `task` completes on machine `number`.
    fn run<F>(&mut self, number: usize, task: impl FnOnce(Arc<TestNode>) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let task = self.runtimes[number].spawn(task(Arc::clone(&self.nodes[number])));
        let deadline = self.now + TEST_TIMEOUT;
        while !task.is_finished() {
            assert!(self.now < deadline, "it takes too long");
            self.now += STEP;
            self.network.advance_to(self.now);
            for (_, runtime) in (0..).zip(&self.runtimes).filter(|(n, _)| Some(*n) != self.frozen) {
                runtime.block_on(async { tokio::time::sleep(STEP).await });
            }
        }
        task.now_or_never().unwrap().unwrap()
    }
}

/// Freezes the leader, overwrites `old` with `new`, and returns the old leader's next read.
fn first_read_after_a_pause(leader_lease: bool) -> Reply {
    let mut machines =
        Machines::with_three_nodes(&config_with(|it| it.leader_lease = leader_lease));
    let leader =
        machines.nodes.iter().position(|node| node.consensus.shared.replica.is_leader()).unwrap();
    machines.run(leader, |node| async move {
        write(&node, "f", "old").await.unwrap();
        assert_eq!(read(&node, "f").await, bulk("old"));
    });
    machines.frozen = Some(leader);
    machines.network.isolate(machines.nodes[leader].candidate.placement.address);
    machines.run((leader + 1) % 3, |node| async move {
        write(&node, "f", "new").await.unwrap();
        until("the end of the leader's session", || node.consensus.status().sessions == 2).await;
    });
    machines.frozen = None;
    machines.network.heal();
    machines.run(leader, |node| async move { read(&node, "f").await })
}

/// Leases assume that clocks keep running, which is why `consensus.leader_lease` can be disabled.
#[test]
fn a_leader_that_is_paused_with_its_clock_reads_stale_data_for_the_rest_of_its_lease() {
    assert_eq!(first_read_after_a_pause(true), bulk("old"));
}

#[test]
fn without_a_lease_a_leader_that_is_paused_with_its_clock_reads_nothing_stale() {
    assert_eq!(first_read_after_a_pause(false), bulk("new"));
}
