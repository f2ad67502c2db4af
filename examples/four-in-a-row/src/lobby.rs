//! Matchmaking: one room in the whole cluster pairs players in the order in which they come.
//!
//! Invariant: a match exists before its players are told of it.

use quorate::Result;
use quorate::room::{Context, Event, Room, Rooms};
use serde::{Deserialize, Serialize};

use crate::game::Player;
use crate::room::{self, Match, Update};

/// The kind of the lobby, and its id.
pub const NAME: &str = "lobby";

#[derive(Default, Serialize, Deserialize)]
pub struct Lobby {
    waiting: Option<Player>,
}

impl Room for Lobby {
    /// The name under which the player wants to play.
    type Input = String;
    type Output = Update;

    async fn handle(&mut self, lobby: &mut Context<Self>, event: Event<String>) -> Result<()> {
        match event {
            Event::Input(token, name) => match self.waiting.take().filter(|it| it.token != token) {
                Some(first) => pair(lobby, [first, Player { name, token }]).await?,
                None => self.waiting = Some(Player { name, token }),
            },
            Event::Left(token) => drop(self.waiting.take_if(|it| it.token == token)),
            _ => {}
        }
        Ok(())
    }
}

/// Sends two players to a new match. If that fails, their browsers come back to the lobby.
async fn pair(lobby: &mut Context<Lobby>, players: [Player; 2]) -> Result<()> {
    let create = async {
        let id = lobby.node().db().incr("rooms").await?.to_string();
        let matches = Rooms::client(lobby.node(), room::KIND)?;
        matches.create(&id, Match::new(players.clone())).await?;
        Ok(Update::Matched { room: id })
    };
    let created = create.await;
    for player in players {
        if let Ok(update) = &created {
            lobby.send(&player.token, update)?;
        }
        lobby.dismiss(&player.token);
    }
    lobby.save();
    created.map(drop)
}
