//! The CPU time and memory of rooms, beside plain tasks and channels. It needs Linux.
//!
//! All nodes are in one process, the seats are spread over them, and there are no players' sockets.
//! `benches/README.md` explains the arguments. Invariant: a lost frame fails the run.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "this is a program")]

mod game;

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate::Node;
use quorate::room::Rooms;
use quorate::testing::Fleet;
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep};

use self::game::{MESSAGES, PLAYERS, Player, Race, TICKS_PER_SECOND};

const USAGE: &str =
    "cargo bench --bench room_cost -- compare|rooms|claims|plain|waiting real|paused NODES ROOMS";
const ROUNDS: usize = 3;
const WARM_UP: Duration = Duration::from_millis(2500);
const MEASURED: Duration = Duration::from_secs(4);

fn main() {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    match &words[..] {
        [mode, setting @ ..] if mode == "compare" && setting.len() == 3 => exit(compare(setting)),
        [engine, clock, nodes, rooms] => exit(run(engine, clock, nodes, rooms)),
        _ => println!("left out: the cost of rooms, which `{USAGE}` measures"),
    }
}

/// Ends the process without a hand-over of its rooms.
fn exit(outcome: Result<()>) -> ! {
    std::process::exit(outcome.inspect_err(|error| eprintln!("{error:#}")).map_or(1, |()| 0))
}

/// Runs the floor and the rooms in turns, each in a new process.
fn compare(setting: &[String]) -> Result<()> {
    let cost = |engine| -> Result<f64> {
        let output = Command::new(std::env::current_exe()?).arg(engine).args(setting).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let line = String::from_utf8(output.stdout)?;
        print!("{engine:<7}{line}");
        first_number(&line)
    };
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        let floor = cost("claims")?;
        ratios.push(cost("rooms")? / floor);
    }
    println!("rooms take {ratios:.2?} times the CPU time of claims");
    Ok(())
}

fn run(engine: &str, clock: &str, nodes: &str, rooms: &str) -> Result<()> {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    ensure!(
        !is_set("QUORATE_URL") && !is_set("QUORATE_SECRET"),
        "unset QUORATE_URL and QUORATE_SECRET: the benchmark would write to that fleet"
    );
    let nodes: usize = nodes.parse().context(USAGE)?;
    let rooms: u32 = rooms.parse().context(USAGE)?;
    ensure!(nodes > 0 && rooms > 0, USAGE);
    let runtime = match clock {
        "paused" => Builder::new_current_thread().enable_all().start_paused(true).build()?,
        "real" => Builder::new_multi_thread().enable_all().build()?,
        _ => bail!(USAGE),
    };
    runtime.block_on(async {
        let folder = tempfile::tempdir()?;
        let fleet = if clock == "paused" { Some(Fleet::start(nodes).await?) } else { None };
        let mut hosts = Vec::new();
        for machine in 0..nodes {
            let node = match &fleet {
                Some(fleet) => fleet.node(machine),
                None => {
                    Node::builder()
                        .cluster("bench")
                        .folder(folder.path().join("meeting"))
                        .start()
                        .await?
                }
            };
            hosts.push((node.rooms::<Race>("race").await?, node));
        }
        let outcome = measure(engine, &hosts, rooms).await;
        drop(folder);
        exit(outcome)
    })
}

async fn open(engine: &str, hosts: &[(Rooms<Race>, Node)], room: u32) -> Result<Vec<Player>> {
    let host = |number: u32| &hosts[(room + number) as usize % hosts.len()];
    let id = room.to_string();
    match engine {
        "plain" => Ok(game::start_plain(None)),
        "claims" => {
            let claim = host(0).1.claim(id.as_bytes()).await?.context("the name is taken")?;
            Ok(game::start_plain(Some(Arc::new(claim))))
        }
        "rooms" | "waiting" => {
            host(0).0.create(&id, Race::new()).await?;
            let mut players = Vec::new();
            for number in 0..PLAYERS {
                players.push(Player::Seated(host(number).0.join(&id, &number.to_string()).await?));
            }
            Ok(players)
        }
        _ => bail!(USAGE),
    }
}

async fn measure(engine: &str, hosts: &[(Rooms<Race>, Node)], rooms: u32) -> Result<()> {
    let empty = resident_kib()?;
    let races = stream::iter(0..rooms).map(|room| open(engine, hosts, room));
    let mut races: Vec<_> = races.buffered(64).try_collect().await?;
    let plays = engine != "waiting";
    for (room, players) in (0..).zip(&mut races).filter(|_| plays) {
        (0..).zip(players.drain(..)).for_each(|(number, it)| game::spawn(it.play(room, number)));
    }
    // Each seat has a timer for its first 15 s.
    sleep(if plays { WARM_UP } else { Duration::from_secs(20) }).await;
    let start = Instant::now();
    let cpu_before = cpu_micros()?;
    MESSAGES.store(0, Ordering::Relaxed);
    sleep(if plays { MEASURED } else { 5 * MEASURED }).await;
    let room_seconds = f64::from(rooms) * start.elapsed().as_secs_f64();
    let due = room_seconds * f64::from(2 * PLAYERS * TICKS_PER_SECOND);
    // A busy machine skips ticks, so the cost is that of the work which was done.
    let done = if plays { MESSAGES.load(Ordering::Relaxed) as f64 / due } else { 1.0 };
    println!(
        "{:.1} µs of CPU time a second and {:.1} KiB for each room; {:.0} % of the work was done",
        (cpu_micros()? - cpu_before) / room_seconds / done,
        (resident_kib()? - empty) / f64::from(rooms),
        done * 100.0
    );
    Ok(())
}

fn first_number(text: &str) -> Result<f64> {
    Ok(text.split_whitespace().next().unwrap_or_default().parse()?)
}

/// Returns the CPU time of all threads, which Linux counts in hundredths of a second.
fn cpu_micros() -> Result<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let (_, fields) = stat.rsplit_once(") ").context("cannot read the CPU time")?;
    fields.split(' ').skip(11).take(2).map(|ticks| Ok(first_number(ticks)? * 1e4)).sum()
}

fn resident_kib() -> Result<f64> {
    let status = std::fs::read_to_string("/proc/self/status").context("this needs Linux")?;
    first_number(status.split_once("VmRSS:").context("cannot read the memory")?.1)
}
