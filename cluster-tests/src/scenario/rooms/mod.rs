//! Plays in rooms of a Rust game through a rolling deploy and a kill.
//!
//! The hosts are child processes. This process holds all seats, so every message crosses the
//! network. Times are printed, and never fail a run.

mod game;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate::Node;
use quorate::room::Rooms;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::game::{Arena, Progress, Report, TICK};
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures;
use crate::harness::process::{Process, Signal, processor_time, wait_for};

const KIND: &str = "arena";
const PLAYERS: u32 = 4;
const DEADLINE: Duration = Duration::from_secs(90);

/// Command-line arguments.
#[derive(Debug, clap::Args)]
pub struct RoomsArgs {
    /// How many rooms, each with four players at 20 Hz
    #[arg(long, default_value_t = 250)]
    rooms: usize,
    /// How many processes host them
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(2..))]
    hosts: u8,
    /// For how many seconds the processor time is measured
    #[arg(long, default_value_t = 10)]
    time: u64,
    /// Another build of this program, which runs the hosts before the deploy
    #[arg(long)]
    old_hosts: Option<PathBuf>,
    /// The same for the hosts after the deploy, as in a rollback
    #[arg(long)]
    new_hosts: Option<PathBuf>,
    /// The same for the process that holds the seats
    #[arg(long)]
    seats: Option<PathBuf>,
    /// Be one of the hosts, which meet in this folder
    #[arg(long, hide = true)]
    host_in: Option<PathBuf>,
}

fn failure(error: impl ToString) -> Failure {
    Failure::new(error.to_string())
}

async fn start_node(folder: &Path) -> Outcome<Node> {
    let mut config = quorate::Config::default();
    // The last release can join only a cluster of its level.
    config.cluster.feature_level_max = Some(quorate_data::command::Level::V0_5.number());
    let builder = Node::builder().config(config).cluster(KIND).folder(folder.join("meeting"));
    builder.start().await.map_err(failure)
}

/// Hosts rooms until the scenario tells this process to leave.
async fn host(folder: &Path) -> Outcome {
    let log = tracing_subscriber::fmt().with_env_filter("quorate=info");
    log.with_ansi(false).with_writer(std::io::stderr).init();
    let node = start_node(folder).await?;
    node.rooms::<Arena>(KIND).await.map_err(failure)?;
    let channel = format!("leave:{}", std::process::id());
    let mut orders = node.db().subscribe::<()>(channel).await.map_err(failure)?;
    figures::note("ready");
    while let Some(Err(_)) = orders.next().await {}
    node.leave().await;
    Ok(())
}

async fn start_host(folder: &Path, name: &str, program: Option<&Path>) -> Outcome<Process> {
    let mut command = Command::new(program.unwrap_or(&std::env::current_exe()?));
    command.args(["scenario", "rooms", "--host-in"]).arg(folder);
    let process = Process::start(name, command, folder)?;
    let is_ready = || async { ensure(process.output().contains("ready"), || process.log_tail()) };
    wait_for("a host", DEADLINE, is_ready).await?;
    Ok(process)
}

/// Runs the scenario.
///
/// # Errors
/// Fails if a message is lost or repeated, or a host has more than 1.5 times its share.
pub async fn run(args: &RoomsArgs) -> Outcome {
    if let Some(folder) = &args.host_in {
        return host(folder).await;
    }
    if let Some(program) = &args.seats {
        return run_in(program, args).await;
    }
    let folder = tempfile::tempdir()?;
    let mut hosts = Vec::new();
    for number in 0..args.hosts {
        hosts.push(
            start_host(folder.path(), &format!("old-{number}"), args.old_hosts.as_deref()).await?,
        );
    }
    let node = start_node(folder.path()).await?;
    let outcome = Box::pin(play(args, &node, folder.path(), &mut hosts)).await;
    node.leave().await;
    outcome.inspect_err(|_| hosts.iter().for_each(|host| figures::note(host.log_tail())))
}

/// Lets `program` run the scenario, with the hosts that this one would have started.
async fn run_in(program: &Path, args: &RoomsArgs) -> Outcome {
    let own = std::env::current_exe()?;
    let RoomsArgs { rooms, hosts, time, .. } = args;
    let words = format!("scenario rooms --rooms {rooms} --hosts {hosts} --time {time}");
    let mut command = tokio::process::Command::new(program);
    command.args(words.split(' ')).kill_on_drop(true);
    command.arg("--old-hosts").arg(args.old_hosts.as_ref().unwrap_or(&own));
    command.arg("--new-hosts").arg(args.new_hosts.as_ref().unwrap_or(&own));
    let status = command.status().await?;
    ensure(status.success(), || format!("the process of the seats has ended with {status}"))
}

async fn play(args: &RoomsArgs, node: &Node, folder: &Path, hosts: &mut Vec<Process>) -> Outcome {
    let rooms = Rooms::<Arena>::client(node, KIND).map_err(failure)?;
    let progress = Arc::new(Progress::default());
    let players = fill(&rooms, args.rooms, &progress).await?;
    check_shares("at the start", &rooms, args.rooms, hosts.len()).await?;
    measure_cost(args, hosts, &progress).await?;

    let mut leaves = Vec::new();
    for number in 0..args.hosts {
        hosts.push(start_host(folder, &format!("new-{number}"), args.new_hosts.as_deref()).await?);
        let start = Instant::now();
        node.db().publish(format!("leave:{}", hosts[0].pid()), "").await.map_err(failure)?;
        let status = hosts[0].wait(DEADLINE).await?;
        ensure(status.success(), || format!("a host has ended with {status}"))?;
        leaves.push(start.elapsed());
        hosts.remove(0);
        check_shares("in the deploy", &rooms, args.rooms, hosts.len()).await?;
    }
    figures::spread("until a host has handed over its rooms and left", leaves);

    sleep(Duration::from_secs(2)).await;
    progress.has_killed.store(true, Ordering::Relaxed);
    hosts.remove(0).signal(Signal::Kill)?;
    check_shares("after the kill", &rooms, args.rooms, hosts.len()).await?;
    progress.is_over.store(true, Ordering::Relaxed);

    let mut all = Report::default();
    for report in timeout(DEADLINE, players.join_all()).await.map_err(failure)? {
        let report = report?;
        ensure(!report.pauses.is_empty(), || "a player has seen no move".to_owned())?;
        all.inputs += report.inputs;
        all.pauses.extend(report.pauses);
        all.outages.extend(report.outages);
    }
    ensure(!all.outages.is_empty(), || "no player has seen a restore".to_owned())?;
    figures::figure(format!("{} inputs, none lost or repeated", all.inputs));
    figures::spread("a player's pause in a hand-over", all.pauses);
    figures::spread("a player's pause after the kill", all.outages);
    Ok(())
}

/// Creates the rooms, several at a time, and starts their players.
async fn fill(
    rooms: &Rooms<Arena>,
    count: usize,
    progress: &Arc<Progress>,
) -> Outcome<JoinSet<Outcome<Report>>> {
    let mut players = JoinSet::new();
    for ids in Vec::from_iter(0..count).chunks(20) {
        let mut batch = JoinSet::new();
        for id in ids.iter().map(usize::to_string) {
            let rooms = rooms.clone();
            batch.spawn(async move {
                rooms.create(&id, Arena::default()).await?;
                let mut seats = Vec::new();
                for number in 0..PLAYERS {
                    seats.push((rooms.join(&id, &format!("player-{number}")).await?, number));
                }
                quorate::Result::<_>::Ok(seats)
            });
        }
        for seats in batch.join_all().await {
            for (seat, number) in seats.map_err(failure)? {
                let progress = Arc::clone(progress);
                let offset = TICK * number / PLAYERS;
                players.spawn(async move { game::play(seat, offset, &progress).await });
            }
        }
    }
    Ok(players)
}

/// Waits until all rooms are listed on the living hosts, and checks how they are spread.
async fn check_shares(when: &str, rooms: &Rooms<Arena>, count: usize, hosts: usize) -> Outcome {
    let shares = wait_for("all rooms", DEADLINE, || async {
        let mut shares = BTreeMap::<_, usize>::new();
        for room in rooms.list().await.map_err(failure)? {
            *shares.entry(room.node()).or_default() += 1;
        }
        let shares = Vec::from_iter(shares.into_values());
        let is_whole = shares.len() <= hosts && shares.iter().sum::<usize>() == count;
        ensure(is_whole, || format!("{when}, the hosts have {shares:?}")).map(|()| shares)
    })
    .await?;
    figures::figure(format!("rooms of each host {when}: {shares:?}"));
    let is_even = shares.iter().all(|share| 2 * share * hosts <= 3 * count);
    ensure(is_even, || format!("{when}, a host has more than 1.5 times its share"))
}

async fn measure_cost(args: &RoomsArgs, hosts: &[Process], progress: &Progress) -> Outcome {
    let read = || -> Outcome<[f64; 3]> {
        let of_hosts = hosts.iter().map(Process::processor_time).sum::<Outcome<Duration>>()?;
        let of_seats = processor_time(std::process::id())?;
        let messages = progress.messages.load(Ordering::Relaxed) as f64;
        Ok([messages, of_hosts.as_secs_f64() * 1e6, of_seats.as_secs_f64() * 1e6])
    };
    let start = Instant::now();
    let before = read()?;
    sleep(Duration::from_secs(args.time)).await;
    let after = read()?;
    let [messages, of_hosts, of_seats] = [0, 1, 2].map(|index| after[index] - before[index]);
    figures::figure(format!(
        "{:.0} of {:.0} messages a second; processor time of each, with saves: {:.1} µs in the hosts, {:.1} µs at the seats",
        messages / start.elapsed().as_secs_f64(),
        args.rooms as f64 * f64::from(2 * PLAYERS) / TICK.as_secs_f64(),
        of_hosts / messages,
        of_seats / messages,
    ));
    Ok(())
}
