//! `/follow`: lets an operator inspect and control the Redis bridge.
//!
//! Local callers only. Commands use a custom header, which web pages cannot send cross-origin.
//! Invariant: `GET` changes nothing.

use axum::Router;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::routing::get;

use super::caller::{self, Caller};
use crate::server::migration::{Bridge, Order};

/// Carries the operator's command in a `POST`: `promote [write-back] [force]`, `write-back` or
/// `demote`.
const HEADER: &str = "quorate-follow";

pub(super) fn router(bridge: Option<Bridge>) -> Router {
    Router::new().route("/follow", get(handle).post(handle)).with_state(bridge)
}

async fn handle(
    State(bridge): State<Option<Bridge>>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    method: Method,
    headers: HeaderMap,
) -> (StatusCode, String) {
    let line = |status, text: &str| (status, format!("{text}\n"));
    if !caller.is_operator(&headers) {
        let text = "/follow is accepted from the machine of this node only: ask from there, by IP address or as 'localhost'";
        return line(StatusCode::FORBIDDEN, text);
    }
    let Some(bridge) = bridge else {
        return line(
            StatusCode::NOT_FOUND,
            "this node has no bridge; ask the node that `quorate follow URL` has started",
        );
    };
    if method != Method::POST {
        return line(StatusCode::OK, &bridge.status());
    }
    let Some(order) = caller::header_str(&headers, HEADER).and_then(parse_order) else {
        return line(StatusCode::BAD_REQUEST, &format!("the header '{HEADER}' names no order"));
    };
    match bridge.order(order).await {
        Ok(None) => line(StatusCode::OK, &bridge.status()),
        Ok(Some(warning)) => {
            line(StatusCode::OK, &format!("{}\nwarning: {warning}", bridge.status()))
        }
        Err(error) => line(StatusCode::CONFLICT, &error.to_string()),
    }
}

fn parse_order(text: &str) -> Option<Order> {
    match text.split_whitespace().collect::<Vec<_>>().as_slice() {
        ["promote", rest @ ..]
            if rest.iter().all(|word| ["force", "write-back"].contains(word)) =>
        {
            Some(Order::Promote {
                force: rest.contains(&"force"),
                write_back: rest.contains(&"write-back"),
            })
        }
        ["write-back"] => Some(Order::WriteBack),
        ["demote"] => Some(Order::Demote),
        _ => None,
    }
}
