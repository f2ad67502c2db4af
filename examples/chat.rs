//! A chat between terminals of one machine, with no server and no configuration. In each of several
//! terminals:
//!
//! ```sh
//! cargo run --example chat -- ann
//! ```
//!
//! When a process dies, the cluster removes its user from the online list. Every message sent after
//! a terminal prints `hears all` is shown there.
#![expect(clippy::print_stdout, reason = "this is a program for a terminal")]

use quorate::{Config, Node};
use tokio::sync::mpsc;

const ONLINE: &str = "here";
const ROOM: &str = "room";
/// The keyspace notification channel for the online list.
const ONLINE_CHANGES: &str = "__keyspace@0__:here";

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = std::env::args().nth(1).ok_or("usage: chat NAME")?;
    let mut config = Config::default();
    config.node.notify_keyspace_events = "Ks".parse()?;
    let node = Node::builder().cluster("example-chat").config(config).start().await?;
    let db = node.db();

    let mut room = db.subscribe::<String>([ROOM, ONLINE_CHANGES]).await?;
    println!("* {name} hears all; end with Ctrl-C");
    db.bound().sadd(ONLINE, &name).await?;

    let mut lines = lines();
    loop {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => break,
            Some(line) = lines.recv() => db.publish(ROOM, format!("{name}: {line}")).await?,
            received = room.next() => match received {
                Some(Ok(message)) if message.channel == ROOM => println!("{}", message.payload),
                Some(Ok(_)) => println!("* here: {}", db.smembers::<Vec<String>>(ONLINE).await?.join(", ")),
                Some(Err(error)) => println!("* {error}"),
                None => break,
            },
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
