//! The page that shows the data: the keys by prefix, and one key's value in pages.
//!
//! ```text
//! GET /data                                       the page; its files are under /data/
//! GET /data/keys?db=N&prefix=ID&find=TEXT&from=N  one page of the groups and keys under a prefix
//! GET /data/key?db=N&key=ID                       a key's type, size, expiry and owners
//! GET /value?db=N&key=ID&cursor=TEXT              the same, with one page of its value
//! ```
//!
//! An `ID` is a name in URL-safe Base64, because a key can have any bytes. `src/node/browse` reads
//! the data. Invariants: every route is read-only; only `/value` shows a value, and it needs the
//! same proof as a backup.

#[cfg(test)]
mod tests;

use axum::extract::{ConnectInfo, RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::map_response;
use axum::routing::get;
use axum::{Json, Router};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use quorate_data::command::entry::DATABASES;
use serde_json::{Value, json};

use super::caller::Caller;
use super::page::add_security_headers;
use crate::node::Node;
use crate::node::browse::prefixes::{ListKeys, PAGE_ROWS, Row};
use crate::node::browse::value::{Key, ReadKey};
use crate::node::browse::{self, text_of};

const LOCAL_ONLY: &str = "Values are shown only on the HTTP port of a node, to its own machine. Open a tunnel to that port, or use `quorate cli`.\n";
const PREFIX_BYTES_MAX: usize = 200;

type Refusal = (StatusCode, String);

/// Returns the routes that have the same access rules as the status page.
pub(super) fn routes() -> Router<Node> {
    let file = |kind, text: &'static str| get(async move || ([(header::CONTENT_TYPE, kind)], text));
    Router::new()
        .route("/data", file("text/html; charset=utf-8", include_str!("data.html")))
        .route("/data/data.js", file("text/javascript; charset=utf-8", include_str!("data.js")))
        .route("/data/data.css", file("text/css; charset=utf-8", include_str!("data.css")))
        .route("/data/keys", get(keys))
        .route("/data/key", get(key))
}

/// Returns the route of values, for a port on which `guard.rs` checks the login.
pub(super) fn values(node: Node) -> Router {
    let routes = Router::new().route("/value", get(value));
    routes.layer(map_response(add_security_headers)).with_state(node)
}

/// Returns a route that refuses values, for a server that cannot check that login.
pub(super) fn no_values() -> Router {
    Router::new().route("/value", get(async || (StatusCode::FORBIDDEN, LOCAL_ONLY)))
}

/// The parameters of a request.
struct Parameters(String);

impl Parameters {
    fn of(RawQuery(query): RawQuery) -> Self {
        Self(query.unwrap_or_default())
    }

    /// Returns an empty text for a parameter that is missing.
    fn text(&self, name: &str) -> String {
        let found = url::form_urlencoded::parse(self.0.as_bytes()).find(|(it, _)| it == name);
        found.map(|(_, text)| text.into_owned()).unwrap_or_default()
    }

    fn name(&self, name: &str) -> Result<Bytes, Refusal> {
        let decoded = BASE64.decode(self.text(name)).map(Bytes::from);
        decoded.map_err(|_| (StatusCode::BAD_REQUEST, format!("{name} is not URL-safe Base64\n")))
    }

    fn number<T: std::str::FromStr + PartialOrd + std::fmt::Display>(
        &self,
        name: &str,
        limit: T,
    ) -> Result<Option<T>, Refusal> {
        let text = self.text(name);
        let number = text.parse().ok().filter(|number| *number < limit);
        if number.is_some() || text.is_empty() {
            return Ok(number);
        }
        Err((StatusCode::BAD_REQUEST, format!("{name} is no whole number below {limit}\n")))
    }
}

fn unavailable(reason: String) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, reason + "\n")
}

async fn keys(State(node): State<Node>, query: RawQuery) -> Result<Json<Value>, Refusal> {
    let parameters = Parameters::of(query);
    let query = ListKeys {
        database: parameters.number("db", DATABASES)?,
        prefix: parameters.name("prefix")?,
        find: parameters.text("find").into(),
        from: parameters.number("from", usize::MAX)?.unwrap_or(0),
    };
    let prefix = text_of(&query.prefix, PREFIX_BYTES_MAX);
    let listing = browse::ask(&node, query).await.map_err(unavailable)?;
    let row = |row: &Row| {
        let Row { database, name, keys, bytes, kind } = row;
        let id = BASE64.encode(name);
        json!({ "database": database, "id": id, "label": row.label(), "keys": keys, "bytes": bytes, "kind": kind })
    };
    Ok(Json(json!({
        "prefix": prefix,
        "keys": listing.keys,
        "bytes": listing.bytes,
        "row_count": listing.row_count,
        "patterns": listing.patterns,
        "page_rows": PAGE_ROWS,
        "rows": listing.rows.iter().map(row).collect::<Vec<_>>(),
    })))
}

async fn key(State(node): State<Node>, query: RawQuery) -> Result<Json<Option<Key>>, Refusal> {
    read_key(&node, &Parameters::of(query), None).await
}

async fn value(
    State(node): State<Node>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    query: RawQuery,
    headers: HeaderMap,
) -> Result<Json<Option<Key>>, Refusal> {
    if !caller.is_operator(&headers) {
        return Err((StatusCode::FORBIDDEN, LOCAL_ONLY.to_owned()));
    }
    let parameters = Parameters::of(query);
    read_key(&node, &parameters, Some(parameters.text("cursor"))).await
}

async fn read_key(
    node: &Node,
    parameters: &Parameters,
    cursor: Option<String>,
) -> Result<Json<Option<Key>>, Refusal> {
    let database = parameters.number("db", DATABASES)?.unwrap_or(0);
    let query = ReadKey { database, key: parameters.name("key")?, cursor };
    browse::ask(node, query).await.map(Json).map_err(unavailable)
}
