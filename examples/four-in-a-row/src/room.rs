//! One match. Its players join under their secret tokens, with their names as options.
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

/// What a browser shows.
#[derive(Serialize, Deserialize)]
pub struct View {
    board: Board,
    /// Has one name until the opponent has come.
    names: Vec<String>,
    seat: Seat,
    host: String,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Match {
    players: Vec<Player>,
    board: Board,
}

impl Room for Match {
    type Input = Move;
    type Output = View;

    const MAX_CLIENTS: usize = 2;
    const RECONNECTION_TIMEOUT: Duration = TURN_TIME;
    const AUTO_DISPOSE: Option<Duration> = Some(TURN_TIME);

    async fn on_auth(&mut self, room: &mut Context<Self>, _: &str) -> Result<(), String> {
        let name: String = room.options().unwrap_or_default();
        let fits = (1..=20).contains(&name.chars().count());
        if fits { Ok(()) } else { Err("a name has 1 to 20 characters".to_owned()) }
    }

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<Move>) -> Result<()> {
        match event {
            Event::Joined(token) => {
                self.players.push(Player { name: room.options()?, token });
                if self.has_begun() {
                    room.lock();
                    room.after("turn", TURN_TIME);
                }
                self.show(room)?;
            }
            // Nobody is to be matched with a player who may not return.
            Event::Dropped(token) | Event::Left(token) if !self.has_begun() => {
                self.players.clear();
                room.dismiss(&token);
            }
            Event::Reconnected(_) | Event::Moved | Event::Restored => self.show(room)?,
            Event::Input(token, chosen) if self.has_begun() => {
                let seat = self.players.iter().position(|player| player.token == token);
                if seat.is_some_and(|seat| self.board.play(seat, chosen)) {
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
    fn has_begun(&self) -> bool {
        self.players.len() == Self::MAX_CLIENTS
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
            let names = self.players.iter().map(|player| player.name.clone()).collect();
            let host = room.node().id().to_string();
            room.send(&player.token, &View { board: self.board.clone(), names, seat, host })?;
        }
        Ok(())
    }
}
