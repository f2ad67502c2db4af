//! A chat between terminals of one machine, with no server and no configuration. In each of several terminals:
//!
//! ```sh
//! cargo run --example chat -- ann
//! ```
//!
//! Owns the lines on the terminal. Who dies need not say so: the cluster takes his name off the list of those who are
//! here, and the others see it. Invariant: what is said after `hears all` is shown in every terminal.
#![expect(clippy::print_stdout, reason = "this is a program for a terminal")]

use quorate::{Config, Node};
use tokio::sync::mpsc;

const ONLINE: &str = "here";
const ROOM: &str = "room";
/// Where the cluster itself tells of each change of those who are here.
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

/// What is typed. A read of the terminal cannot be called off, so it has a thread that ends with the process.
fn lines() -> mpsc::Receiver<String> {
    let (typed, lines) = mpsc::channel(16);
    std::thread::spawn(move || {
        let all = std::io::stdin().lines().map_while(Result::ok);
        all.map(|line| typed.blocking_send(line)).take_while(Result::is_ok).count()
    });
    lines
}
