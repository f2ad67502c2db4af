//! One match, on the process that owns its claim.
//!
//! The turn timer and the players' streams restart when the room moves. Invariant: a move is saved
//! before a player sees it, so a crash loses no visible move.

use std::time::Duration;

use anyhow::{Context, Result};
use quorate::tunnel::ByteStream;
use quorate::{Arg, Db, Json};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use crate::game::{Board, Game, Move, Player, Seat};
use crate::host::Service;
use crate::leaderboard;
use crate::wire::{Update, Wire};

pub const PREFIX: &str = "room:";
/// The time for a move, and how long a finished match can still be seen.
const TURN_TIME: Duration = Duration::from_secs(60);

pub fn name(room: u64) -> String {
    format!("{PREFIX}{room}")
}

/// Saves a new match without an owner. The first process to claim it runs it.
pub async fn create(db: &Db, players: [Player; 2]) -> Result<u64> {
    let room = db.incr("rooms").await?.try_into()?;
    let claim = db.node().claim(name(room).as_bytes()).await?.context("the room exists")?;
    claim.release(Some(Json(Game { players, board: Board::default() }).to_bytes()?)).await?;
    Ok(room)
}

pub async fn run(Service { db, claim, listener }: &mut Service) -> Result<()> {
    let Some(saved) = claim.saved() else { return Ok(claim.finish().await?) };
    let mut game: Game = serde_json::from_slice(saved)?;
    let shown = watch::Sender::new(game.clone());
    let (mover, mut moves) = mpsc::channel(16);
    loop {
        if let Some(winner) = game.board.winner {
            leaderboard::record(db, claim.name(), &game.players[winner].name).await?;
        }
        let deadline = Instant::now() + TURN_TIME;
        loop {
            tokio::select! {
                Some(stream) = listener.accept() => {
                    let host = db.node().id().to_string();
                    tokio::spawn(serve_player(stream, host, shown.subscribe(), mover.clone()));
                }
                Some((seat, chosen)) = moves.recv() => if game.board.play(seat, chosen) { break },
                () = sleep_until(deadline) => {
                    if game.board.is_over {
                        return Ok(claim.finish().await?);
                    }
                    game.board.forfeit();
                    break;
                }
            }
        }
        claim.save(Json(&game).to_bytes()?).await?;
        shown.send_replace(game.clone());
    }
}

/// Serves one player until the player or the room is gone.
async fn serve_player(
    stream: ByteStream,
    host: String,
    mut shown: watch::Receiver<Game>,
    mover: mpsc::Sender<(Seat, Move)>,
) -> Result<()> {
    let (player, mut wire) = Wire::greet(stream).await?;
    let seat = shown.borrow().players.iter().position(|seated| seated.token == player.token);
    let Some(seat) = seat else { return wire.send(&Update::Gone).await };
    shown.mark_changed();
    loop {
        tokio::select! {
            changed = shown.changed() => {
                changed?;
                let Game { players, board } = shown.borrow_and_update().clone();
                let names = players.map(|player| player.name);
                wire.send(&Update::State { board: board.into(), names, seat, host: host.clone() }).await?;
            }
            chosen = wire.receive() => mover.send((seat, chosen?)).await?,
        }
    }
}
