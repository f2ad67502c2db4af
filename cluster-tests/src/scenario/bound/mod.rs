//! Kills and pauses the holder of bound state while readers watch from the other nodes.
//!
//! A round passes only if no reader ever sees part of the bound state, and counters drop by exactly
//! the holder's share.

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
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures;
use crate::harness::process::{
    Cluster, FORM_DEADLINE, NodeOptions, Process, Settings, Signal, wait_for,
};
use crate::jepsen::Plan;

/// Timeout for bound state to disappear or reappear.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Command-line arguments.
#[derive(Debug, Args)]
pub struct BoundArgs {
    /// How many times each holder is killed, each time in a fresh cluster
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// How many times a holder is stopped and continued
    #[arg(long, default_value_t = 3)]
    stalls: usize,
    /// How long each stop lasts
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    stall: f64,
    /// How many hash fields, and how many keys, are bound
    #[arg(long, default_value_t = 1000)]
    bound: usize,
}

/// Arguments of the helper program that holds bound state until it is killed.
#[derive(Debug, Args)]
pub struct HoldArgs {
    /// The Redis port of a node
    #[arg(long)]
    address: SocketAddr,
    /// How many hash fields, and how many keys
    #[arg(long)]
    bound: usize,
}

/// The result of one round.
#[derive(Debug, Clone)]
pub struct Round {
    holder: String,
    /// Time from killing or pausing the holder until its state was gone.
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

/// Runs all rounds and prints their results.
///
/// # Errors
/// Fails if the harness itself fails.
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

/// Writes the bound state through a node's Redis port, then stays connected.
///
/// # Errors
/// Fails if the node rejects a write or closes the connection.
#[expect(clippy::print_stdout, reason = "signals readiness to the parent process")]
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

/// Writes `data` bound to `scope`, and returns the connection used.
async fn bind(address: SocketAddr, data: BoundData, scope: &str) -> Outcome<Client> {
    let mut client = Client::connect(address).await?;
    write(&mut client, &[vec![b"QUORATE.BIND".to_vec(), b"ON".to_vec(), scope.into()]]).await?;
    write(&mut client, &data.bound_writes()).await?;
    Ok(client)
}

/// Pipelines the commands and checks that none fails.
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

/// Takes `steps` on three nodes that have the unbound state.
async fn on_cluster(steps: impl AsyncFnOnce(&mut Cluster) -> Outcome<Round>) -> Outcome<Round> {
    let round = Plan::new("bound", 3, Settings::default())?.play(async |run| {
        write(&mut run.cluster().node(1)?.client().await?, &BoundData::unbound_writes()).await?;
        steps(run.cluster()).await
    });
    round.await
}

/// A node that holds bound state, and the readers at the other nodes.
struct Holder {
    slot: usize,
    role: &'static str,
    client: Client,
    watchers: Watchers,
}

impl Holder {
    /// Binds `data` at the leader or at a follower, depending on `number`.
    async fn choose(cluster: &Cluster, data: BoundData, number: usize) -> Outcome<Self> {
        let slot = (cluster.leader().await? - 1 + number) % 3 + 1;
        let role = if number.is_multiple_of(3) { "the leader" } else { "a follower" };
        Self::at(cluster, data, slot, role).await
    }

    async fn at(
        cluster: &Cluster,
        data: BoundData,
        slot: usize,
        role: &'static str,
    ) -> Outcome<Self> {
        let address = cluster.node(slot)?.resp;
        let client = bind(address, data, "NODE").await?;
        let others = Vec::from_iter(cluster.resp().into_iter().filter(|other| *other != address));
        let mut watchers = Watchers::start(&others, data);
        watchers.await_state(Visibility::Full, CHANGE_TIMEOUT).await?;
        Ok(Self { slot, role, client, watchers })
    }

    /// Pauses the node for `stall`. Its state must vanish meanwhile, and return afterwards.
    async fn pause_and_resume(&mut self, cluster: &mut Cluster, stall: Duration) -> Outcome<Round> {
        let stopped = Instant::now();
        cluster.signal(self.slot, Signal::Stop)?;
        // Defer the error so that the process is always resumed.
        let gone = self.watchers.await_state(Visibility::Gone, stall).await;
        tokio::time::sleep_until(stopped + stall).await;
        let continued = Instant::now();
        cluster.signal(self.slot, Signal::Cont)?;
        let gone_after = gone? - stopped;
        let back = self.watchers.await_state(Visibility::Full, CHANGE_TIMEOUT).await? - continued;
        // The state must stay, and a duplicate event needs time to show.
        sleep(Duration::from_secs(3)).await;
        self.watchers.confirm_state(Visibility::Full).await?;
        Ok(Round {
            holder: self.role.to_owned(),
            gone_after,
            back_after: Some(back),
            renewal: None,
        })
    }
}

/// Kills the node that holds `data`: the leader or a follower, depending on `number`.
///
/// # Errors
/// Fails if the state does not disappear atomically, or reappears.
pub async fn kill_node(data: BoundData, number: usize) -> Outcome<Round> {
    on_cluster(async |cluster| {
        let mut holder = Holder::choose(cluster, data, number).await?;
        let killed = Instant::now();
        cluster.kill(holder.slot).await?;
        let gone = holder.watchers.await_state(Visibility::Gone, CHANGE_TIMEOUT).await?;
        // The state must not reappear.
        sleep(Duration::from_millis(500)).await;
        holder.watchers.confirm_state(Visibility::Gone).await?;
        let holder = holder.role.to_owned();
        Ok(Round { holder, gone_after: gone - killed, back_after: None, renewal: None })
    })
    .await
}

async fn kill_client(data: BoundData, number: usize) -> Outcome<Round> {
    on_cluster(async |cluster| {
        let slot = number % 3 + 1;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["hold", "--address", &cluster.node(slot)?.resp.to_string()]);
        command.args(["--bound", &data.keys.to_string()]);
        let mut holder = Process::start("holder", command, cluster.folder())?;
        await_output(&mut holder, "holding").await?;
        let mut watchers = Watchers::start(&cluster.resp(), data);
        watchers.await_state(Visibility::Full, CHANGE_TIMEOUT).await?;
        let killed = Instant::now();
        holder.signal(Signal::Kill)?;
        let gone_after = watchers.await_state(Visibility::Gone, CHANGE_TIMEOUT).await? - killed;
        let holder = format!("a client of n{slot}");
        Ok(Round { holder, gone_after, back_after: None, renewal: None })
    })
    .await
}

/// Pauses a node that holds bound state. The client's connection must survive the pause.
async fn stall_node(data: BoundData, stall: Duration, number: usize) -> Outcome<Round> {
    on_cluster(async |cluster| {
        let mut holder = Holder::choose(cluster, data, number).await?;
        let round = holder.pause_and_resume(cluster, stall).await?;
        let reply = holder.client.ask("PING").await?;
        ensure(reply.error_text().is_none(), || format!("PING after the stall gives {reply}"))?;
        Ok(round)
    })
    .await
}

/// Pauses a program that embeds a node, binds through the Rust API and prints its events.
async fn stall_program(data: BoundData, stall: Duration) -> Outcome<Round> {
    on_cluster(async |cluster| {
        let slot =
            cluster.join(NodeOptions { is_embedded: true, ..NodeOptions::default() }).await?;
        let mut holder = Holder::at(cluster, data, slot, "a program").await?;
        let round = holder.pause_and_resume(cluster, stall).await?;
        let output = cluster.node(slot)?.process.output();
        let events_named = |prefix: &str| -> Vec<&str> {
            let events = output.lines().filter_map(|line| line.strip_prefix("event: "));
            events.filter(|event| event.starts_with(prefix)).collect()
        };
        match (&events_named("SessionLost")[..], &events_named("SessionRenewed")[..]) {
            ([_], [renewal]) => Ok(Round { renewal: Some((*renewal).to_owned()), ..round }),
            _ => Err(Failure::new(format!("the program was not told once of each:\n{output}"))),
        }
    })
    .await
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
