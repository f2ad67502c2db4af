//! The HTTP routes: the page, the leaderboard, and WebSockets to the rooms.
//!
//! Any process accepts any player. Invariant: a WebSocket stays open while its room moves.

use std::future::ready;

use axum::Router;
use axum::extract::ws::{Message, WebSocket};
use axum::extract::{Query, State, WebSocketUpgrade};
use axum::http::{StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use futures_util::{SinkExt, StreamExt, TryStreamExt};
use quorate::Db;
use quorate::room::{CLIENT_JS, Rooms};
use serde::Deserialize;

use crate::leaderboard;
use crate::room::Match;

const MESSAGE_MAX: usize = 4096;

#[derive(Clone)]
pub struct App {
    pub db: Db,
    pub matches: Rooms<Match>,
}

#[derive(Deserialize)]
struct PlayQuery {
    name: String,
    token: String,
    /// If `None`, the player looks for a match.
    room: Option<String>,
}

pub fn routes(app: App) -> Router {
    let script = |source| get(([(header::CONTENT_TYPE, "text/javascript")], source));
    Router::new()
        .route("/", get(Html(include_str!("../web/index.html"))))
        .route("/game.js", script(include_str!("../web/game.js")))
        .route("/quorate.js", script(CLIENT_JS))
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
    if !(16..=64).contains(&query.token.len()) {
        return (StatusCode::BAD_REQUEST, "a token has 16 to 64 bytes").into_response();
    }
    let upgrade = upgrade.max_message_size(MESSAGE_MAX).max_frame_size(MESSAGE_MAX);
    upgrade.on_upgrade(move |socket| visit(app, query, socket))
}

async fn visit(app: App, PlayQuery { name, token, room }: PlayQuery, socket: WebSocket) {
    let seat = match room {
        Some(room) => app.matches.join_with(&room, &token, name).await,
        None => app.matches.join_or_create(&token, name, (), Match::default).await,
    };
    let text_of = |message| match message {
        Message::Text(text) => Some(text.to_string()),
        _ => None,
    };
    let socket = socket
        .with(|text: String| ready(Ok::<_, axum::Error>(Message::text(text))))
        .try_filter_map(|message| ready(Ok(text_of(message))));
    if let Err(error) = quorate::room::serve(seat, socket).await {
        tracing::info!(%error, "a WebSocket ends");
    }
}
