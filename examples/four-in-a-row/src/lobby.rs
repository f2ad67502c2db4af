//! Matchmaking: one lobby in the whole cluster pairs players in the order in which they come.
//!
//! The lobby saves no state: when it moves, the waiting player reconnects. Invariant: a room is
//! saved before its players are notified.

use std::future::pending;

use anyhow::Result;
use tokio::task::JoinSet;

use crate::game::Player;
use crate::host::Service;
use crate::room;
use crate::wire::{Update, Wire};

pub const NAME: &str = "lobby";

pub async fn run(Service { db, listener, .. }: &mut Service) -> Result<()> {
    let mut arriving = JoinSet::new();
    let mut waiting: Option<(Player, Wire)> = None;
    loop {
        tokio::select! {
            biased;
            () = leaves(&mut waiting) => waiting = None,
            Some(arrived) = arriving.join_next() => {
                let Ok(second) = arrived? else { continue };
                let second: (Player, Wire) = second;
                // A player who connects again is not matched with the old connection.
                match waiting.take().filter(|first| first.0.token != second.0.token) {
                    Some(first) => {
                        let room = room::create(db, [first.0, second.0]).await?;
                        for mut wire in [first.1, second.1] {
                            // A player who has just left loses the match on time.
                            let _left = wire.send(&Update::Matched { room }).await;
                        }
                    }
                    None => waiting = Some(second),
                }
            }
            Some(stream) = listener.accept() => drop(arriving.spawn(Wire::greet(stream))),
        }
    }
}

/// A waiting player sends nothing, so any event on the stream counts as leaving.
async fn leaves(waiting: &mut Option<(Player, Wire)>) {
    match waiting {
        Some((_, wire)) => drop(wire.receive::<()>().await),
        None => pending().await,
    }
}
