//! The HTTP routes: the page, the leaderboard, and WebSockets to the lobby and the rooms.
//!
//! Any process accepts any player. Invariant: a WebSocket stays open while its room moves.

use anyhow::{Result, bail};
use axum::Router;
use axum::extract::ws::{Message, WebSocket};
use axum::extract::{Query, State, WebSocketUpgrade};
use axum::http::{StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use futures_util::StreamExt;
use quorate::Db;
use quorate::room::{Room, Rooms, Seat};
use serde::Deserialize;

use crate::leaderboard;
use crate::lobby::{self, Lobby};
use crate::room::{Match, Update};

const MESSAGE_MAX: usize = 4096;

#[derive(Clone)]
pub struct App {
    pub db: Db,
    pub lobbies: Rooms<Lobby>,
    pub matches: Rooms<Match>,
}

#[derive(Deserialize)]
struct PlayQuery {
    name: String,
    token: String,
    /// If `None`, the player joins the lobby.
    room: Option<u64>,
}

pub fn routes(app: App) -> Router {
    let script = ([(header::CONTENT_TYPE, "text/javascript")], include_str!("../web/game.js"));
    Router::new()
        .route("/", get(Html(include_str!("../web/index.html"))))
        .route("/game.js", get(script))
        .route("/leaderboard", get(follow_leaderboard))
        .route("/play", get(play))
        .with_state(app)
}

async fn follow_leaderboard(State(app): State<App>) -> Response {
    let event = |best: quorate::Result<_>| anyhow::Ok(Event::default().json_data(best?)?);
    match leaderboard::follow(app.db).await {
        Ok(best) => Sse::new(best.map(event)).keep_alive(KeepAlive::default()).into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response(),
    }
}

async fn play(
    State(app): State<App>,
    Query(query): Query<PlayQuery>,
    upgrade: WebSocketUpgrade,
) -> Response {
    if !(1..=20).contains(&query.name.chars().count()) || !(16..=64).contains(&query.token.len()) {
        let rule = "a name has 1 to 20 characters, and a token 16 to 64 bytes";
        return (StatusCode::BAD_REQUEST, rule).into_response();
    }
    let upgrade = upgrade.max_message_size(MESSAGE_MAX).max_frame_size(MESSAGE_MAX);
    upgrade.on_upgrade(async move |mut socket| {
        if let Err(error) = visit(&app, query, &mut socket).await {
            tracing::info!(%error, "a WebSocket ends");
        }
    })
}

async fn visit(app: &App, query: PlayQuery, socket: &mut WebSocket) -> Result<()> {
    let Some(room) = query.room else {
        let mut seat = app.lobbies.join(lobby::NAME, &query.token).await?;
        seat.send(query.name).await?;
        return connect(seat, socket, |_| bail!("the lobby takes no messages")).await;
    };
    match app.matches.join(&room.to_string(), &query.token).await {
        Err(error) if error.code() == Some("NOROOM") => send(socket, &Update::Gone).await,
        seat => connect(seat?, socket, |text| Ok(serde_json::from_str(text)?)).await,
    }
}

/// Passes messages between a seat and a browser until one of them ends.
async fn connect<R: Room<Output = Update>>(
    mut seat: Seat<R>,
    socket: &mut WebSocket,
    parse: fn(&str) -> Result<R::Input>,
) -> Result<()> {
    loop {
        tokio::select! {
            update = seat.next() => match update {
                Some(update) => send(socket, &update?).await?,
                None => return Ok(()),
            },
            message = socket.recv() => match message.transpose()? {
                Some(Message::Text(text)) => seat.send(parse(&text)?).await?,
                Some(Message::Ping(_) | Message::Pong(_)) => {}
                Some(Message::Binary(_) | Message::Close(_)) | None => return Ok(()),
            },
        }
    }
}

async fn send(socket: &mut WebSocket, update: &Update) -> Result<()> {
    Ok(socket.send(Message::text(serde_json::to_string(update)?)).await?)
}
