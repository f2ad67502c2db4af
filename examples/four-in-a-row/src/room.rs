//! One match. Its players join under their secret tokens.
//!
//! Invariant: a move is saved before a player sees it, so a crash loses no visible move.

use std::time::Duration;

use quorate::Result;
use quorate::room::{Context, Event, Room};
use serde::{Deserialize, Serialize};

use crate::game::{Board, Move, Player, Seat};
use crate::leaderboard;

pub const KIND: &str = "match";
/// The time for a move, and how long a finished match can still be seen.
const TURN_TIME: Duration = Duration::from_secs(60);

/// A message to the browser.
#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Update {
    Matched {
        room: String,
    },
    State {
        board: Box<Board>,
        names: [String; 2],
        seat: Seat,
        host: String,
    },
    /// The room does not exist, or has no seat for this player.
    Gone,
}

#[derive(Serialize, Deserialize)]
pub struct Match {
    players: [Player; 2],
    board: Board,
}

impl Room for Match {
    type Input = Move;
    type Output = Update;

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<Move>) -> Result<()> {
        match event {
            Event::Created => room.after("turn", TURN_TIME),
            Event::Joined(token) if self.seat_of(&token).is_none() => {
                room.send(&token, &Update::Gone)?;
                room.dismiss(&token);
            }
            Event::Joined(_) | Event::Moved | Event::Restored => self.show(room)?,
            Event::Input(token, chosen) => {
                let is_legal = self.seat_of(&token).is_some_and(|it| self.board.play(it, chosen));
                if is_legal {
                    self.end_turn(room)?;
                }
            }
            Event::Timer(name) if name == "record" => self.record(room).await?,
            Event::Timer(_) if self.board.is_over => room.finish(),
            Event::Timer(_) => {
                self.board.forfeit();
                self.end_turn(room)?;
            }
            _ => {}
        }
        Ok(())
    }
}

impl Match {
    pub fn new(players: [Player; 2]) -> Self {
        Self { players, board: Board::default() }
    }

    fn seat_of(&self, token: &str) -> Option<Seat> {
        self.players.iter().position(|player| player.token == token)
    }

    fn end_turn(&self, room: &mut Context<Self>) -> Result<()> {
        room.after("turn", TURN_TIME);
        if self.board.is_over {
            // This fires after the save, and again until the result is recorded.
            room.every("record", Duration::from_millis(250));
        }
        room.save();
        self.show(room)
    }

    async fn record(&self, room: &mut Context<Self>) -> Result<()> {
        if let Some(winner) = self.board.winner {
            leaderboard::record(&room.node().db(), room.id(), &self.players[winner].name).await?;
        }
        room.cancel("record");
        Ok(())
    }

    fn show(&self, room: &mut Context<Self>) -> Result<()> {
        for (seat, player) in self.players.iter().enumerate() {
            let board = self.board.clone().into();
            let names = self.players.clone().map(|player| player.name);
            let host = room.node().id().to_string();
            room.send(&player.token, &Update::State { board, names, seat, host })?;
        }
        Ok(())
    }
}
