//! Benchmarks fan-out from one publisher to three processes, against redis-server and NATS.
//!
//! Every system gets the same messages with the same pacing. A lost message fails the measurement.
//!
//! Only ratios within one run are meaningful. The publisher waits when the slowest listener is a
//! window behind, so no system can win by dropping messages.

pub mod dialect;
pub mod drive;
pub(crate) mod inside;
mod nats;

use std::fmt;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};

use self::dialect::Dialect;
use self::drive::Plan;
use self::nats::NatsCluster;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures;
use crate::harness::process::{Cluster, Process, RedisServer, processor_time, redis_server};
use crate::harness::table::Table;

/// How many processes listeners are spread over.
const PROCESSES: usize = 3;

/// The command line.
#[derive(Debug, Args)]
pub struct Line {
    /// How many times each side is measured in each case
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Duration of each measurement
    #[arg(long, default_value_t = 2.0, value_name = "SECONDS")]
    time: f64,
    /// How many listeners there are at each of the three processes; redis-server has all of them
    #[arg(long, value_delimiter = ',', default_values_t = [1, 10, 30])]
    listeners: Vec<usize>,
    /// When the publisher sends its next message
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Mode::Pipelined, Mode::Answered, Mode::Alone])]
    modes: Vec<Mode>,
    /// How many messages the slowest listener may be behind
    #[arg(long, default_value_t = 2048, value_parser = clap::value_parser!(u64).range(8..=16_384))]
    window: u64,
    /// The systems to measure
    #[arg(long, value_delimiter = ',', default_values_t = System::ALL)]
    sides: Vec<System>,
}

/// When the publisher sends the next message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// At once, an eighth of the window in one write
    Pipelined,
    /// When the server has acknowledged the previous message
    Answered,
    /// When all listeners have received the previous message
    Alone,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pipelined => "pipelined",
            Self::Answered => "answered",
            Self::Alone => "alone",
        })
    }
}

/// A system under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum System {
    /// Three nodes, clients at their Redis ports
    Quorate,
    /// Three programs that embed a node, the listeners and the publisher
    Embedded,
    /// One redis-server
    Redis,
    /// Three NATS servers
    Nats,
}

impl System {
    const ALL: [Self; 4] = [Self::Redis, Self::Nats, Self::Quorate, Self::Embedded];
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Quorate => "quorate",
            Self::Embedded => "embedded",
            Self::Redis => "redis",
            Self::Nats => "nats",
        })
    }
}

/// How the publisher is paced.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    /// Maximum lead over the slowest listener, in messages.
    pub window: u64,
    /// Messages per write.
    pub step: u64,
    /// Whether the publisher waits for the server's replies.
    pub awaits_reply: bool,
    /// Number of messages between two progress reports of an embedded process.
    pub ack_every: u64,
}

impl Pace {
    const fn new(mode: Mode, window: u64) -> Self {
        let batch = window / 8;
        let (window, step) = match mode {
            Mode::Pipelined => (window, batch),
            Mode::Answered => (window, 1),
            Mode::Alone => (1, 1),
        };
        let ack_every = if window == 1 { 1 } else { batch };
        Self { window, step, awaits_reply: matches!(mode, Mode::Answered), ack_every }
    }
}

impl fmt::Display for Pace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.window, self.step, self.awaits_reply, self.ack_every)
    }
}

/// The result of a run in which every listener received every message.
#[derive(Debug, Clone, Copy)]
pub struct Measurement {
    /// How many messages were published.
    pub published: u64,
    /// Number of listeners that received each message.
    pub listeners: usize,
    /// Time from the first publish to the last delivery.
    pub elapsed: Duration,
}

/// The running servers of one system.
enum Deployment {
    Nodes(System, Box<Cluster>),
    Redis(RedisServer),
    Nats(NatsCluster),
}

impl Deployment {
    async fn start(name: System) -> Outcome<Self> {
        Ok(match name {
            System::Quorate | System::Embedded => {
                let cluster = Cluster::start_with(PROCESSES, |_, options, _| {
                    options.is_embedded = name == System::Embedded;
                    Ok(())
                });
                Self::Nodes(name, Box::new(cluster.await?))
            }
            System::Redis => {
                let program = redis_server().ok_or_else(|| Failure::new("it is not installed"))?;
                Self::Redis(RedisServer::start(&program).await?)
            }
            System::Nats => Self::Nats(NatsCluster::start(&nats::program()?, PROCESSES).await?),
        })
    }

    /// Measures `case` once. `number` makes the channel name unique.
    #[expect(clippy::cast_precision_loss, reason = "far below what a double holds exactly")]
    async fn measure(&self, line: &Line, case: Case, number: usize, table: &mut Table) -> Outcome {
        let (name, servers, pids): (_, _, Vec<u32>) = match self {
            Self::Nodes(name, cluster) => {
                (*name, cluster.resp(), cluster.nodes().map(|node| node.process.pid()).collect())
            }
            Self::Redis(redis) => (System::Redis, vec![redis.address], vec![redis.pid()]),
            Self::Nats(nats) => (
                System::Nats,
                nats.clients.clone(),
                nats.processes.iter().map(Process::pid).collect(),
            ),
        };
        let plan = Plan {
            dialect: if name == System::Nats { Dialect::Nats } else { Dialect::Resp },
            servers,
            listeners: case.per_process * PROCESSES,
            channel: format!("fan:{number:08}"),
            pace: Pace::new(case.mode, line.window),
            time: Duration::from_secs_f64(line.time),
        };
        let driver_pid = [std::process::id()];
        let before = (total_cpu(&pids)?, total_cpu(&driver_pid)?);
        let result = if name == System::Embedded {
            inside::measure(plan).await
        } else {
            drive::measure(plan).await
        };
        let result = result.map_err(|failure| failure.during(name))?;
        let (published, seconds) = (result.published as f64, result.elapsed.as_secs_f64());
        let deliveries = published * result.listeners as f64;
        for (row, value) in [
            ("deliveries a second", deliveries / seconds),
            ("µs a message", seconds * 1e6 / published),
            (
                "servers' processor ns a delivery",
                (total_cpu(&pids)? - before.0).as_secs_f64() * 1e9 / deliveries,
            ),
            (
                "clients, % of a core",
                (total_cpu(&driver_pid)? - before.1).as_secs_f64() * 100.0 / seconds,
            ),
        ] {
            table.add(&format!("{case}: {row}"), &name.to_string(), value);
        }
        Ok(())
    }
}

fn total_cpu(pids: &[u32]) -> Outcome<Duration> {
    pids.iter().map(|pid| processor_time(*pid)).sum()
}

/// The parameters under which the systems are compared.
#[derive(Debug, Clone, Copy)]
struct Case {
    mode: Mode,
    per_process: usize,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {PROCESSES} × {} listeners", self.mode, self.per_process)
    }
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// When the harness itself fails.
pub async fn run(line: &Line) -> Outcome<ExitCode> {
    let mut sides = Vec::new();
    for name in &line.sides {
        match Deployment::start(*name).await {
            Ok(side) => sides.push(side),
            Err(failure) if matches!(name, System::Redis | System::Nats) => {
                figures::skipped(format!("{name}, because {failure}"));
            }
            Err(failure) => return Err(failure),
        }
    }
    let (mut table, mut failed, mut number) = (Table::default(), 0, 0);
    for mode in &line.modes {
        for per_process in &line.listeners {
            let case = Case { mode: *mode, per_process: *per_process };
            for _ in 0..line.rounds {
                for side in &sides {
                    number += 1;
                    let measured = side.measure(line, case, number, &mut table).await;
                    failed += figures::failed(&case.to_string(), measured);
                }
                // Alternate the order, so that no system always goes first.
                sides.reverse();
            }
        }
    }
    table.print();
    Ok(figures::exit_code(failed))
}
