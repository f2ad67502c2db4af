//! `GET /backup`: the whole state as a backup file, or with `?format=rdb` as a Redis RDB file.
//!
//! Accepts only local requests, which `guard.rs` has checked. Invariant: a truncated response
//! lacks the final chunk that marks it complete.

use axum::Router;
use axum::body::Body;
use axum::extract::{ConnectInfo, RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::caller::Caller;
use crate::node::Node;
use crate::node::monitoring::operator::{self, Request};

pub(super) fn router(node: Node) -> Router {
    Router::new().route("/backup", get(backup)).with_state(node)
}

async fn backup(
    State(node): State<Node>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    if !caller.is_operator(&headers) {
        let reason = "/backup is accepted from the machine of this node only: ask from there, by IP address or as 'localhost'\n";
        return (StatusCode::FORBIDDEN, reason).into_response();
    }
    let format = match query.as_deref() {
        None | Some("") => Request::Backup,
        Some("format=rdb") => Request::Rdb,
        Some(_) => {
            let reason = "ask for /backup, or for /backup?format=rdb\n";
            return (StatusCode::BAD_REQUEST, reason).into_response();
        }
    };
    match operator::backup(&node, format).await {
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response(),
        Ok(chunks) => {
            let kind = [(header::CONTENT_TYPE, "application/octet-stream")];
            (kind, Body::from_stream(chunks)).into_response()
        }
    }
}
