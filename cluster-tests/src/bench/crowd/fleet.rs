//! Starts the processes of a crowd, sends them orders, and reads what they consume.
//!
//! The first [`SOLO_NODES`] nodes have a process each, whose number is that of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use quorate_net::transport::Secret;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{Instant, sleep, timeout};

use super::Line;
use super::game::failure;
use super::worker::{Load, NodeSpec, Order, Report};
use crate::harness::failure::{Outcome, ensure};
use crate::harness::figures::note;
use crate::harness::process::{free_addresses, processor_time};
use crate::harness::rng::Rng;

/// Enough for five voters and two spares after two deaths.
pub(super) const SOLO_NODES: usize = 9;
const NODES_PER_MACHINE: usize = 16;
const SEED_MACHINES: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct Process {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

/// Processor time and traffic, in total or per second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) cpu_ms: f64,
    pub(super) leader_ms: f64,
    pub(super) packets: f64,
    pub(super) bytes: f64,
}

impl Usage {
    /// Returns the excess over `base`, divided by `count`.
    pub(super) fn above(self, base: Self, count: f64) -> Self {
        Self {
            cpu_ms: (self.cpu_ms - base.cpu_ms) / count,
            leader_ms: (self.leader_ms - base.leader_ms) / count,
            packets: (self.packets - base.packets) / count,
            bytes: (self.bytes - base.bytes) / count,
        }
    }
}

#[derive(Debug)]
pub(super) struct Fleet {
    /// The nodes that have not been killed.
    pub(super) nodes: BTreeMap<usize, NodeSpec>,
    /// Every formation and term in which a leader was seen.
    pub(super) terms: BTreeSet<(String, u64)>,
    processes: BTreeMap<usize, Process>,
    shared_processes: usize,
    patience: Duration,
}

impl Fleet {
    /// Starts the processes for `count` nodes, but no node yet.
    pub(super) fn spawn(line: &Line, count: usize, folder: &Path) -> Outcome<Self> {
        // A small fleet has smaller machines, so that it chooses as many replicas as a large one.
        let machines = count.div_ceil(NODES_PER_MACHINE).max(SOLO_NODES);
        let port = free_addresses(1)?[0].port();
        let address = |machine: usize| {
            let ip = 0x7f01_0001 + (u32::try_from(machine).unwrap_or(0) << 8);
            SocketAddr::from((Ipv4Addr::from(ip), port))
        };
        let seeds: Vec<_> = (0..SEED_MACHINES).map(|it| address(it).to_string()).collect();
        let secret = Secret::generate(Rng::new(None).bytes()).to_text();
        let url = format!("quorate://{secret}@{}", seeds.join(","));
        let spec = |number| {
            let folder = folder.join(format!("machine-{}", number % machines));
            (
                number,
                NodeSpec { number, url: url.clone(), listen: address(number % machines), folder },
            )
        };
        let (shared_processes, mut processes) = (usize::from(line.processes), BTreeMap::new());
        for number in 0..count.min(SOLO_NODES + shared_processes) {
            let mut command = Command::new(std::env::current_exe()?);
            command.arg("crowd-worker").stdin(Stdio::piped()).stdout(Stdio::piped());
            command.stderr(File::create(folder.join(format!("process-{number}.log")))?);
            let mut child = command.kill_on_drop(true).spawn()?;
            let pipes = child.stdin.take().zip(child.stdout.take());
            let (input, output) = pipes.ok_or_else(|| failure("a process has no pipes"))?;
            processes
                .insert(number, Process { child, input, output: BufReader::new(output).lines() });
        }
        let (nodes, patience) =
            ((0..count).map(spec).collect(), Duration::from_secs(line.patience));
        Ok(Self { nodes, terms: BTreeSet::new(), processes, shared_processes, patience })
    }

    fn process_of(&self, node: usize) -> usize {
        node.checked_sub(SOLO_NODES).map_or(node, |it| SOLO_NODES + it % self.shared_processes)
    }

    /// Sends each process its order, and returns the sum of the reports.
    pub(super) async fn ask(&mut self, order: impl Fn(usize) -> Order) -> Outcome<Report> {
        for (number, process) in &mut self.processes {
            let line = serde_json::to_string(&order(*number)).map_err(failure)? + "\n";
            process.input.write_all(line.as_bytes()).await?;
        }
        let mut sum = Report::default();
        for (number, process) in &mut self.processes {
            let line = timeout(self.patience, process.output.next_line()).await;
            let line = line.map_err(|_| failure(format!("process {number} does not answer")))??;
            let line = line.ok_or_else(|| failure(format!("process {number} has ended")))?;
            sum.merge(serde_json::from_str(&line).map_err(failure)?);
        }
        self.terms.extend(sum.replicas.iter().filter_map(|it| it.leads.clone()));
        Ok(sum)
    }

    /// Starts or restarts the selected nodes at once.
    pub(super) async fn start(&mut self, is_selected: impl Fn(usize) -> bool) -> Outcome {
        let mut specs: BTreeMap<usize, Vec<NodeSpec>> = BTreeMap::new();
        for spec in self.nodes.values().filter(|spec| is_selected(spec.number)) {
            specs.entry(self.process_of(spec.number)).or_default().push(spec.clone());
        }
        self.ask(|it| Order::Start(specs.get(&it).cloned().unwrap_or_default())).await.map(drop)
    }

    /// Spreads `load` evenly over the nodes.
    pub(super) async fn set_load(&mut self, load: Load) -> Outcome {
        let nodes = self.nodes.len() as f64;
        let each = Load { joins: load.joins / nodes, saves: load.saves / nodes };
        self.ask(|_| Order::Load(each)).await.map(drop)
    }

    /// Waits until all nodes serve under a leader and `is_done` holds, and prints progress.
    pub(super) async fn wait_for(
        &mut self,
        label: &str,
        mut is_done: impl FnMut(&Report) -> bool,
    ) -> Outcome<Report> {
        let (start, mut printed) = (Instant::now(), Instant::now());
        loop {
            let report = self.ask(|_| Order::Survey).await?;
            if is_done(&report) && report.serving == self.nodes.len() && report.leader().is_some() {
                return Ok(report);
            }
            let text = format!(
                "waited {:.0?} for {label}: {} nodes serve, {} replicas, {} voters, {} elections{}",
                start.elapsed(),
                report.serving,
                report.replicas.len(),
                report.voters(),
                self.terms.len(),
                report.reason.as_ref().map(|it| format!("; one says: {it}")).unwrap_or_default(),
            );
            ensure(start.elapsed() < self.patience, || text.clone())?;
            if printed.elapsed() >= PROGRESS_INTERVAL {
                printed = Instant::now();
                note(text);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Kills the process of a node that has one to itself.
    pub(super) async fn kill(&mut self, node: usize) -> Outcome {
        let process = (node < SOLO_NODES).then(|| self.processes.remove(&node)).flatten();
        let mut process = process.ok_or_else(|| failure(format!("n{node} shares its process")))?;
        self.nodes.remove(&node);
        Ok(process.child.kill().await?)
    }

    /// Kills all processes, and waits until none can write to its folder.
    pub(super) async fn kill_all(mut self) -> Outcome {
        self.processes.values_mut().try_for_each(|process| process.child.start_kill())?;
        for process in self.processes.values_mut() {
            process.child.wait().await?;
        }
        Ok(())
    }

    /// Returns what all processes, and that of the node `leader`, have used so far.
    pub(super) fn usage(&self, leader: usize) -> Outcome<Usage> {
        let devices = std::fs::read_to_string("/proc/net/dev")?;
        let row = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
        let mut counters = row.unwrap_or_default().split_whitespace().flat_map(str::parse::<f64>);
        let traffic = counters.next().zip(counters.next());
        let (bytes, packets) = traffic.ok_or_else(|| failure("loopback has no counters"))?;
        let mut usage = Usage { packets, bytes, ..Usage::default() };
        for (number, process) in &self.processes {
            let millis = processor_time(process.child.id().unwrap_or(0))?.as_secs_f64() * 1e3;
            usage.cpu_ms += millis;
            if *number == self.process_of(leader) {
                usage.leader_ms = millis;
            }
        }
        Ok(usage)
    }
}
