//! `POST /recover`: lets an operator re-form the cluster from this node.
//!
//! `POST /recover/dry-run` only reports what would happen. It is a path of its own, because an
//! ignored parameter would turn it into a real recovery.
//!
//! Local callers only. Requires a custom header, which web pages cannot send cross-origin.
//! Invariant: the response reports what may have been lost.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use axum::Json;
use axum::Router;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use quorate_cluster::{RecoveryMode, RecoveryReport, Refusal};

use super::caller::Caller;
use crate::node::monitoring::operator;

type RecoverFuture = Pin<Box<dyn Future<Output = Result<RecoveryReport, Refusal>> + Send>>;

pub(super) type RecoverFn = Arc<dyn Fn(RecoveryMode) -> RecoverFuture + Send + Sync>;

/// Required header that guards against accidental and cross-site requests.
pub(super) const HEADER: &str = "quorate-recover";

pub(super) fn router(recover: RecoverFn) -> Router {
    let route = |mode| post(handle).with_state((Arc::clone(&recover), mode));
    Router::new()
        .route("/recover", route(RecoveryMode::Execute))
        .route("/recover/dry-run", route(RecoveryMode::DryRun))
}

async fn handle(
    State((recover, mode)): State<(RecoverFn, RecoveryMode)>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    headers: HeaderMap,
) -> Response {
    let refused = |status: StatusCode, text: &str| (status, format!("{text}\n")).into_response();
    if !caller.is_operator(&headers) {
        let text = "/recover is accepted from the machine of this node only: ask from there, by IP address or as 'localhost'";
        return refused(StatusCode::FORBIDDEN, text);
    }
    if !headers.contains_key(HEADER) {
        return refused(StatusCode::FORBIDDEN, &format!("the header '{HEADER}' is missing"));
    }
    match recover(mode).await {
        Ok(recovery) => Json(operator::recovery_json(&recovery)).into_response(),
        Err(refusal) => refused(StatusCode::CONFLICT, &refusal.to_string()),
    }
}
