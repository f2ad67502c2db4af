//! State that dies with its process: kills and stalls its holder, and watches from the other nodes.
//!
//! Owns: the order of the rounds and their times. Does not own: what is held, how it is seen. Invariant: a round passes only
//! if no reader ever saw half of what was bound, and counters fell back by exactly the share.

mod state;
mod watch;

use std::fmt;
use std::net::SocketAddr;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

pub use self::state::{BoundData, Visibility};
use self::watch::Watchers;
use crate::harness::client::{Arrival, Client, REPLY_DEADLINE, encode};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures;
use crate::harness::process::{Cluster, FORM_DEADLINE, Process, Signal, wait_for};

/// How long it may take until what was bound is gone, or back.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The command line.
#[derive(Debug, Args)]
pub struct BoundArgs {
    /// How many times each holder is killed, each time in a fresh cluster
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// How many times a holder is stopped and continued
    #[arg(long, default_value_t = 3)]
    stalls: usize,
    /// For how long it is stopped
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    stall: f64,
    /// How many hash fields, and how many keys, are bound
    #[arg(long, default_value_t = 1000)]
    bound: usize,
}

/// The command line of the program that holds state until it is killed.
#[derive(Debug, Args)]
pub struct HoldArgs {
    /// The Redis port of a node
    #[arg(long)]
    address: SocketAddr,
    /// How many hash fields, and how many keys
    #[arg(long)]
    bound: usize,
}

/// What one round has shown.
#[derive(Debug, Clone)]
pub struct Round {
    holder: String,
    /// From the kill or stop of who had bound something until it is gone.
    pub gone_after: Duration,
    back_after: Option<Duration>,
    renewal: Option<String>,
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, gone in one step after {}", self.holder, figures::text(self.gone_after))?;
        if let Some(back) = self.back_after {
            write!(f, ", back after {}", figures::text(back))?;
        }
        self.renewal.iter().try_for_each(|event| write!(f, ", told once: {event}"))
    }
}

/// Runs all rounds and prints what they have shown.
///
/// # Errors
/// When the harness itself fails.
pub async fn run(args: &BoundArgs) -> Outcome<ExitCode> {
    let data = BoundData { fields: args.bound, keys: args.bound };
    let stall = Duration::from_secs_f64(args.stall);
    let nodes =
        figures::rounds("node killed", args.rounds, async |number| kill_node(data, number).await)
            .await;
    nodes.figure("from the kill of a node until its state is gone", |round| Some(round.gone_after));
    let clients = figures::rounds("client killed", args.rounds, async |number| {
        kill_client(data, number).await
    })
    .await;
    clients.figure("from the kill of a client until its state is gone", |round| {
        Some(round.gone_after)
    });
    let stalled = figures::rounds("node stopped", args.stalls, async |number| {
        stall_node(data, stall, number).await
    })
    .await;
    let programs =
        figures::rounds("program stopped", args.stalls, async |_| stall_program(data, stall).await)
            .await;
    for (holder, rounds) in [("node", &stalled), ("program", &programs)] {
        let (gone, back) = ("from the stop of a", "from the continuation of a");
        rounds.figure(&format!("{gone} {holder} until its state is gone"), |round| {
            Some(round.gone_after)
        });
        rounds
            .figure(&format!("{back} {holder} until its state is back"), |round| round.back_after);
    }
    Ok(figures::exit_code(nodes.failed + clients.failed + stalled.failed + programs.failed))
}

/// Binds everything through the Redis port at `address`, then stays connected.
///
/// # Errors
/// When the node refuses, or the connection ends.
#[expect(clippy::print_stdout, reason = "the line tells the one that started this program")]
pub async fn hold(args: &HoldArgs) -> Outcome<ExitCode> {
    let data = BoundData { fields: args.bound, keys: args.bound };
    let mut client = bind(args.address, data, "CONNECTION").await?;
    println!("holding");
    loop {
        if client.next(Duration::from_secs(3600)).await? == Arrival::Closed {
            return Err(Failure::new("the node closed the connection"));
        }
    }
}

/// Writes what is bound through a connection that it hands out.
async fn bind(address: SocketAddr, data: BoundData, scope: &str) -> Outcome<Client> {
    let mut client = Client::connect(address).await?;
    write(&mut client, &[vec![b"QUORATE.BIND".to_vec(), b"ON".to_vec(), scope.into()]]).await?;
    write(&mut client, &data.bound_writes()).await?;
    Ok(client)
}

/// Sends all lines at once and takes their replies.
async fn write(client: &mut Client, commands: &[Vec<Vec<u8>>]) -> Outcome {
    let mut bytes = Vec::new();
    for command in commands {
        let words: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        bytes.extend(encode(&words));
    }
    client.send(&bytes).await?;
    for command in commands {
        match client.next(REPLY_DEADLINE).await? {
            Arrival::Reply(reply) if reply.error_text().is_none() => {}
            other @ (Arrival::Reply(_) | Arrival::Closed | Arrival::Nothing) => {
                let word = String::from_utf8_lossy(command.first().map_or(&[], |word| word));
                return Err(Failure::new(format!("{word} gave {other:?}")));
            }
        }
    }
    Ok(())
}

/// A cluster of three in which another client has written what stays.
async fn start_cluster() -> Outcome<Cluster> {
    let cluster = Cluster::start(3).await?;
    let Some(node) = cluster.nodes.first() else { return Err(Failure::new("no node")) };
    write(&mut node.client().await?, &BoundData::unbound_writes()).await?;
    Ok(cluster)
}

/// The RESP addresses of all nodes but the one at `place`.
fn other_addresses(cluster: &Cluster, index: usize) -> Vec<SocketAddr> {
    let mut addresses = cluster.resp();
    addresses.remove(index);
    addresses
}

/// Kills a node of three, in turn the leader and the others, that had bound `hold`.
///
/// # Errors
/// When it is not gone in one step, or comes back.
pub async fn kill_node(data: BoundData, number: usize) -> Outcome<Round> {
    let mut cluster = start_cluster().await?;
    // The leader and the two others take turns.
    let leader = cluster.leader().await?;
    let index = (leader + number) % 3;
    let addresses = other_addresses(&cluster, index);
    let Some(node) = cluster.nodes.get_mut(index) else { return Err(Failure::new("no node")) };
    let _client = bind(node.resp, data, "NODE").await?;
    let mut watchers = Watchers::start(&addresses, data);
    watchers.await_state(Visibility::Full, CHANGE_TIMEOUT).await?;
    let killed = Instant::now();
    node.process.signal(Signal::Kill)?;
    let gone_after = watchers.await_state(Visibility::Gone, CHANGE_TIMEOUT).await? - killed;
    // What is gone stays gone.
    sleep(Duration::from_millis(500)).await;
    watchers.confirm_state(Visibility::Gone).await?;
    let holder = if index == leader { "the leader" } else { "a follower" };
    Ok(Round { holder: holder.to_owned(), gone_after, back_after: None, renewal: None })
}

async fn kill_client(data: BoundData, number: usize) -> Outcome<Round> {
    let cluster = start_cluster().await?;
    let index = number % 3;
    let Some(node) = cluster.nodes.get(index) else { return Err(Failure::new("no node")) };
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["hold", "--address", &node.resp.to_string()]);
    command.args(["--bound", &data.keys.to_string()]);
    let mut holder = Process::start("holder", command, cluster.folder.path())?;
    await_output(&mut holder, "holding").await?;
    let mut watchers = Watchers::start(&cluster.resp(), data);
    watchers.await_state(Visibility::Full, CHANGE_TIMEOUT).await?;
    let killed = Instant::now();
    holder.signal(Signal::Kill)?;
    let gone_after = watchers.await_state(Visibility::Gone, CHANGE_TIMEOUT).await? - killed;
    Ok(Round {
        holder: format!("a client of n{}", index + 1),
        gone_after,
        back_after: None,
        renewal: None,
    })
}

/// Stops a node whose RESP client has bound to it: the same connection stays through it.
async fn stall_node(data: BoundData, stall: Duration, number: usize) -> Outcome<Round> {
    let mut cluster = start_cluster().await?;
    let leader = cluster.leader().await?;
    let index = (leader + number) % 3;
    let addresses = other_addresses(&cluster, index);
    let Some(node) = cluster.nodes.get_mut(index) else { return Err(Failure::new("no node")) };
    let mut client = bind(node.resp, data, "NODE").await?;
    let mut watchers = Watchers::start(&addresses, data);
    let (gone_after, back) = pause_and_resume(&mut node.process, &mut watchers, stall).await?;
    let reply = client.ask("PING").await?;
    if reply.error_text().is_some() {
        return Err(Failure::new(format!("PING after the stall gives {reply}")));
    }
    let holder = if index == leader { "the leader" } else { "a follower" };
    Ok(Round { holder: holder.to_owned(), gone_after, back_after: Some(back), renewal: None })
}

/// Stops a program that embeds a node, binds by the Rust API and prints what it is told.
async fn stall_program(data: BoundData, stall: Duration) -> Outcome<Round> {
    let cluster = start_cluster().await?;
    let program = cluster.join_embedded("program").await?;
    let _client = bind(program.resp, data, "NODE").await?;
    let mut program = program.process;
    let mut watchers = Watchers::start(&cluster.resp(), data);
    let times = pause_and_resume(&mut program, &mut watchers, stall).await;
    let (gone_after, back) = times.map_err(|failure| failure.during(program.output()))?;
    let output = program.output();
    let events_named = |prefix: &str| -> Vec<&str> {
        let events = output.lines().filter_map(|line| line.strip_prefix("event: "));
        events.filter(|event| event.starts_with(prefix)).collect()
    };
    let ([_], [renewal]) = (&events_named("SessionLost")[..], &events_named("SessionRenewed")[..])
    else {
        return Err(Failure::new(format!("the program was not told once of each:\n{output}")));
    };
    let (holder, renewal) = ("a program".to_owned(), (*renewal).to_owned());
    Ok(Round { holder, gone_after, back_after: Some(back), renewal: Some(renewal) })
}

/// Returns after how long all was gone, counted from the stop, and back, counted from the continuation.
async fn pause_and_resume(
    process: &mut Process,
    watchers: &mut Watchers,
    stall: Duration,
) -> Outcome<(Duration, Duration)> {
    watchers.await_state(Visibility::Full, CHANGE_TIMEOUT).await?;
    let stopped = Instant::now();
    process.signal(Signal::Stop)?;
    let gone = watchers.await_state(Visibility::Gone, stall).await;
    tokio::time::sleep_until(stopped + stall).await;
    let continued = Instant::now();
    process.signal(Signal::Cont)?;
    let gone = gone? - stopped;
    let back = watchers.await_state(Visibility::Full, CHANGE_TIMEOUT).await? - continued;
    // What is back stays, and is not told of twice.
    sleep(Duration::from_secs(3)).await;
    watchers.confirm_state(Visibility::Full).await?;
    Ok((gone, back))
}

/// Waits until the program has printed `word`.
async fn await_output(process: &mut Process, word: &str) -> Outcome {
    wait_for(word, FORM_DEADLINE, || {
        let is_printed = process.output().lines().any(|line| line == word);
        let result = if is_printed { Ok(()) } else { Err(Failure::new(process.log_tail())) };
        async move { result }
    })
    .await
}
