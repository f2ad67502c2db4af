//! `Builder::run` owns the signals of its process, so this test runs its own program as the game.
#![cfg(unix)]

use std::env;
use std::future::pending;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use quorate::room::{Context, Event, Room};
use quorate::{Error, Node, Result};
use rustix::process::{Signal, getpid, kill_process};
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::time::timeout;

const ENDING_VARIABLE: &str = "RUN_TEST_ENDING";

/// Counts its inputs, which only a leave saves. At `true`, it blocks for ever instead.
#[derive(Default, Serialize, Deserialize)]
struct Tally {
    count: usize,
}

impl Room for Tally {
    type Input = bool;
    type Output = usize;

    const SAVE_INTERVAL: Duration = Duration::from_secs(3600);
    const EVENT_TIMEOUT: Duration = Duration::from_secs(3600);

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<bool>) -> Result<()> {
        let Event::Input(_, blocks) = event else { return Ok(()) };
        if blocks {
            terminate();
            loop {
                std::thread::park();
            }
        }
        self.count += 1;
        room.reply(&self.count)
    }
}

fn terminate() {
    kill_process(getpid(), Signal::TERM).unwrap();
}

async fn play(node: Node, ending: &str) -> Result<()> {
    let rooms = node.rooms::<Tally>("tally").await?;
    rooms.create("good", Tally::default()).await?;
    let mut seat = rooms.join("good", "ann").await?;
    seat.send(false).await?;
    println!("count {}", seat.next().await.unwrap()?);
    match ending {
        "error" => return Err(Error::conversion("planted")),
        "panic" => panic!("planted"),
        "blocked room" => {
            rooms.create("bad", Tally::default()).await?;
            rooms.join("bad", "bob").await?.send(true).await?;
        }
        _ => terminate(),
    }
    pending().await
}

/// Returns whether the game has succeeded, and what it has printed.
async fn run_game(folder: &Path, ending: &str) -> (bool, String) {
    let mut game = Command::new(env::current_exe().unwrap());
    game.arg("a_game_keeps_its_rooms_however_it_ends").arg("--nocapture").env_clear();
    game.env(ENDING_VARIABLE, ending).env("QUORATE_RENDEZVOUS", folder);
    game.env("QUORATE_GRACE_SECONDS", "2").env("TOKIO_WORKER_THREADS", "1");
    let output = game.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(Duration::from_secs(120), output).await.unwrap().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn a_game_keeps_its_rooms_however_it_ends() -> Result<()> {
    if let Ok(ending) = env::var(ENDING_VARIABLE) {
        return Node::builder().run(async |node| play(node, &ending).await);
    }
    let folder = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for (count, ending) in (1..).zip(["signal", "error", "panic", "blocked room", "signal"]) {
        let (has_succeeded, text) = runtime.block_on(run_game(folder.path(), ending));
        let fails = matches!(ending, "error" | "panic");
        assert!(text.contains(&format!("count {count}")), "{ending}: {text}");
        assert_eq!((has_succeeded, text.contains("planted")), (!fails, fails), "{ending}: {text}");
    }
    Ok(())
}
