//! A status board shared by the processes of one machine, with no server and no configuration. Run
//! in several terminals:
//!
//! ```sh
//! cargo run --example board -- ann     # then type what you do, and change it as often as you like
//! ```
//!
//! Every terminal shows the same board. Each entry is bound to its process: after `kill -9` it
//! disappears at once, and after a pause of a few seconds (Ctrl-Z, then `fg`) it disappears and
//! returns.
#![expect(clippy::print_stdout, reason = "this is a program for a terminal")]

use std::collections::BTreeMap;

use quorate::{Config, Node};
use tokio::sync::mpsc;

const BOARD: &str = "board";
/// The keyspace notification channel for the board.
const BOARD_CHANGES: &str = "__keyspace@0__:board";

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = std::env::args().nth(1).ok_or("usage: board NAME")?;
    let mut config = Config::default();
    config.node.notify_keyspace_events = "Kh".parse()?;
    let node = Node::builder().cluster("example-board").config(config).start().await?;
    let db = node.db();

    let mut changes = db.subscribe::<()>(BOARD_CHANGES).await?;
    let bound = db.bound();
    bound.hset(BOARD, &name, "online").await?;

    let mut lines = lines();
    loop {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => break,
            Some(status) = lines.recv() => { bound.hset(BOARD, &name, status).await?; }
            Some(_) = changes.next() => {
                for (name, status) in db.hgetall::<BTreeMap<String, String>>(BOARD).await? {
                    print!("| {name}: {status} ");
                }
                println!("|");
            }
        }
    }
    node.leave().await;
    Ok(())
}

/// Returns the lines of stdin. Reads cannot be cancelled, so they run on a detached thread.
fn lines() -> mpsc::Receiver<String> {
    let (typed, lines) = mpsc::channel(16);
    std::thread::spawn(move || {
        let all = std::io::stdin().lines().map_while(Result::ok);
        all.map(|line| typed.blocking_send(line)).take_while(Result::is_ok).count()
    });
    lines
}
