//! The cluster status page: its static assets and JSON endpoints.
//!
//! ```text
//! GET /                         the page; its assets are under /page/
//! GET /page/cluster[?light=IDS] the verdict, all members, and the reports of replicas and these light nodes
//! GET /page/history             recent events
//! GET /page/profiles            the names, versions and stalls of light nodes
//! GET /page/rooms/FROM[/FIND]   one page of the rooms that match FIND
//! ```
//!
//! All routes are read-only; `admission.rs` controls access. Invariants: the page loads no external
//! resource; other sites cannot read or frame it; data is gathered only on request.
//!
//! The page judges nothing: `src/node/health` gives it the notices and the state of each process.
//! `page.js` asks and draws, `names.js` names the processes, `light.js` chooses the light nodes to
//! list and to ask, `figures.js` computes rates, and `losses.js` words the counters of lost
//! messages. A light node can serve the page too, and needs no copy of the state for that.

pub(super) mod admission;
#[cfg(test)]
mod tests;

use std::io;

use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::{from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use quorate_base::ordered::OrdMap;
use serde::Serialize;
use serde_json::value::RawValue;

use self::admission::{Admission, admit};
use super::Config;
use crate::node::config::Password;
use crate::node::monitoring::meter;
use crate::node::overview::{self, Call, Entry, NodeAnswer, Profile};
use crate::node::{Node, Status};

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

/// Static assets: name, content type and content.
const FILES: &[(&str, &str, &str)] = &[
    ("page.css", STYLE, include_str!("page.css")),
    ("page.js", SCRIPT, include_str!("page.js")),
    ("dom.js", SCRIPT, include_str!("dom.js")),
    ("figures.js", SCRIPT, include_str!("figures.js")),
    ("names.js", SCRIPT, include_str!("names.js")),
    ("light.js", SCRIPT, include_str!("light.js")),
    ("losses.js", SCRIPT, include_str!("losses.js")),
    ("charts.js", SCRIPT, include_str!("charts.js")),
    ("icon.svg", "image/svg+xml", include_str!("icon.svg")),
];

/// Added to every response.
const SECURITY_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// Returns the page's routes, with access control.
pub(super) fn router(node: Node, password: Option<Password>) -> Router {
    routes(node)
        .layer(from_fn_with_state(Admission::new(password), admit))
        .layer(map_response(add_security_headers))
}

/// Returns the page's routes for a server that does its own authentication.
pub(super) fn without_password(node: Node) -> Router {
    routes(node).layer(map_response(add_security_headers))
}

fn routes(node: Node) -> Router {
    super::data::routes()
        .route("/", get(|| async { file(HTML, include_str!("page.html")) }))
        .route("/page/{file}", get(asset))
        .route("/page/cluster", get(cluster))
        .route("/page/history", get(history))
        .route("/page/profiles", get(profiles))
        .route("/page/rooms/{from}", get(all_rooms))
        .route("/page/rooms/{from}/{*find}", get(rooms))
        .with_state(node)
}

pub(super) fn password(config: &Config) -> io::Result<Option<Password>> {
    let Some(path) = &config.password_file else { return Ok(None) };
    let failed = |error: &dyn std::fmt::Display| {
        io::Error::other(format!("http.password_file {}: {error}", path.display()))
    };
    let password = Password::read(path).map_err(|error| failed(&error))?;
    if password.is_empty() { Err(failed(&"it is empty")) } else { Ok(Some(password)) }
}

pub(super) async fn add_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    for (name, value) in SECURITY_HEADERS {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    response
}

fn file(kind: &'static str, text: &'static str) -> Response {
    ([(header::CONTENT_TYPE, kind)], text).into_response()
}

async fn asset(Path(name): Path<String>) -> Response {
    match FILES.iter().find(|(file, ..)| *file == name) {
        Some((_, kind, text)) => file(kind, text),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// The response of `/page/cluster`.
#[derive(Serialize)]
struct Cluster {
    /// This node's view of the cluster, without peer streams.
    status: Status,
    voters_target: u16,
    /// Upper bounds of the latency buckets in the reports, in microseconds.
    classes: &'static [u64],
    nodes: Vec<NodeAnswer>,
    /// The verdict as `health`, and the rows of the table as `processes`.
    verdict: Option<Box<RawValue>>,
}

async fn cluster(State(node): State<Node>, RawQuery(query): RawQuery) -> Json<Cluster> {
    let wanted = query.as_deref().and_then(|query| query.strip_prefix("light="));
    let wanted = wanted.map(|ids| ids.split(',').filter_map(|id| id.parse().ok()).collect());
    let nodes = overview::reports_of(&node, wanted).await;
    let verdict = overview::page_health(&node).await;
    let mut status = node.status();
    status.lanes.clear();
    let voters_target =
        u16::try_from(node.settings().get(quorate_data::command::settings::Setting::VotersTarget))
            .unwrap_or(u16::MAX);
    Json(Cluster { status, voters_target, classes: &meter::CLASSES, nodes, verdict })
}

async fn history(State(node): State<Node>) -> Json<Vec<Entry>> {
    Json(node.overview().history_entries().await)
}

async fn profiles(State(node): State<Node>) -> Json<OrdMap<String, Profile>> {
    Json(node.overview().profiles().await)
}

async fn all_rooms(state: State<Node>, Path(from): Path<usize>) -> Response {
    rooms(state, Path((from, String::new()))).await
}

async fn rooms(State(node): State<Node>, Path((from, find)): Path<(usize, String)>) -> Response {
    call_replica(&node, &Call::Rooms { from, find }).await
}

async fn call_replica(node: &Node, call: &Call) -> Response {
    match overview::call_replica(node, call).await {
        Ok(json) => ([(header::CONTENT_TYPE, "application/json")], json).into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}
