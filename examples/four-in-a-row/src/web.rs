//! The HTTP routes: the page, the leaderboard, and WebSockets to the lobby and the rooms.
//!
//! Any process accepts any player, and relays to the owner. Invariant: a WebSocket stays open while
//! its room moves.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use axum::Router;
use axum::extract::ws::{Message, WebSocket};
use axum::extract::{Query, State, WebSocketUpgrade};
use axum::http::{StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use futures_util::StreamExt;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::game::{Move, Player};
use crate::host::Host;
use crate::wire::{MESSAGE_MAX, Update, Wire};
use crate::{leaderboard, lobby, room};

const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a process looks for an owner. The browser then connects again, perhaps to another
/// process.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
struct PlayQuery {
    name: String,
    token: String,
    /// If `None`, the player joins the lobby.
    room: Option<u64>,
}

pub fn routes(host: Host) -> Router {
    let script = ([(header::CONTENT_TYPE, "text/javascript")], include_str!("../web/game.js"));
    Router::new()
        .route("/", get(Html(include_str!("../web/index.html"))))
        .route("/game.js", get(script))
        .route("/leaderboard", get(follow_leaderboard))
        .route("/play", get(play))
        .with_state(host)
}

async fn follow_leaderboard(State(host): State<Host>) -> Response {
    let event = |best: quorate::Result<_>| anyhow::Ok(Event::default().json_data(best?)?);
    match leaderboard::follow(host.db()).await {
        Ok(best) => Sse::new(best.map(event)).keep_alive(KeepAlive::default()).into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response(),
    }
}

async fn play(
    State(host): State<Host>,
    Query(PlayQuery { name, token, room }): Query<PlayQuery>,
    upgrade: WebSocketUpgrade,
) -> Response {
    if !(1..=20).contains(&name.chars().count()) || !(16..=64).contains(&token.len()) {
        let rule = "a name has 1 to 20 characters, and a token 16 to 64 bytes";
        return (StatusCode::BAD_REQUEST, rule).into_response();
    }
    let service = room.map_or(lobby::NAME.to_owned(), room::name);
    let upgrade = upgrade.max_message_size(MESSAGE_MAX).max_frame_size(MESSAGE_MAX);
    upgrade.on_upgrade(async move |mut socket| {
        if let Err(error) = relay(&host, &service, &Player { name, token }, &mut socket).await {
            tracing::info!(service, %error, "a WebSocket ends");
        }
    })
}

/// Relays between a browser and each owner of a service in turn.
async fn relay(host: &Host, service: &str, player: &Player, socket: &mut WebSocket) -> Result<()> {
    loop {
        let Some(mut wire) = connect(host, service, player).await? else {
            return send(socket, &Update::Gone).await;
        };
        loop {
            tokio::select! {
                update = wire.receive() => {
                    // A stream ends when its owner has left or died.
                    let Ok(update) = update else { break };
                    send(socket, &update).await?;
                    if !matches!(update, Update::State { .. }) {
                        return Ok(());
                    }
                }
                message = socket.recv() => match message.transpose()? {
                    Some(Message::Text(text)) if service != lobby::NAME => {
                        let chosen: Move = serde_json::from_str(&text).context("no move")?;
                        // The browser sends a lost move again when the next owner shows the board.
                        if wire.send(&chosen).await.is_err() {
                            break;
                        }
                    }
                    Some(Message::Ping(_) | Message::Pong(_)) => {}
                    Some(Message::Text(_) | Message::Binary(_)) => bail!("no move"),
                    Some(Message::Close(_)) | None => return Ok(()),
                },
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn connect(host: &Host, service: &str, player: &Player) -> Result<Option<Wire>> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    loop {
        let attempt = async {
            let Some(mut wire) = host.connect(service).await? else { return Ok(None) };
            wire.send(player).await.map(|()| Some(wire))
        };
        match attempt.await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
            outcome => return outcome,
        }
    }
}

async fn send(socket: &mut WebSocket, update: &Update) -> Result<()> {
    Ok(socket.send(Message::text(serde_json::to_string(update)?)).await?)
}
