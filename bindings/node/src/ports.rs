//! The `http` and `redis` options, and the calls behind `node.ports`.
//!
//! Invariant: if a port cannot be opened, the node leaves and its start fails.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use napi::Result;
use napi_derive::napi;
use parking_lot::Mutex;
use quorate::Node;
use quorate::adapters::PrivateRedis;
use quorate::internal::{Ports, http, resp};
use serde_json::{Value as Json, json};

use crate::call_queue::Stage;
use crate::classes::{NativeNode, or_throw};
use crate::value::Value;

/// Applies the `http` and `redis` options over the configuration, and validates the result.
pub(crate) fn configure(
    mut ports: Ports,
    http: Option<&Json>,
    redis: Option<&Json>,
) -> std::result::Result<Ports, String> {
    if let Some(option) = http {
        let config = ports.http.get_or_insert_default();
        (config.enabled, config.listen) = parse_port_option("http", option, config.listen)?;
    }
    if let Some(option) = redis {
        let config = ports.resp.get_or_insert_default();
        (config.enabled, config.listen) = parse_port_option("redis", option, config.listen)?;
    }
    ports.check().map_err(|error| error.to_string())?;
    Ok(ports)
}

/// Returns whether the port is enabled, and its address.
fn parse_port_option(
    name: &str,
    option: &Json,
    configured: SocketAddr,
) -> std::result::Result<(bool, SocketAddr), String> {
    let loopback = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let address = match option {
        Json::Bool(is_open) => return Ok((*is_open, configured)),
        Json::Number(port) => port.as_u64().and_then(|port| port.try_into().ok()).map(loopback),
        // A port from an environment variable is a string.
        Json::String(text) => text.parse().map(loopback).or_else(|_| text.parse()).ok(),
        Json::Null | Json::Array(_) | Json::Object(_) => None,
    };
    let wrong =
        || format!("{name}: {option} is not true, false, a port up to 65535, or \"IP:PORT\"");
    Ok((true, address.ok_or_else(wrong)?))
}

/// Opens a new node's ports. The error is `(is_configuration, message)`, as for a failed start.
pub(crate) async fn open(ports: &Ports, node: Node) -> std::result::Result<Node, (bool, String)> {
    if let Err(error) = ports.open(&node).await {
        node.leave().await;
        return Err((true, error.to_string()));
    }
    Ok(node)
}

/// The state behind `node.ports`.
#[derive(Clone)]
pub(crate) struct State {
    /// The limits of the private Redis port.
    limits: resp::Config,
    has_redis_port: bool,
    handler: Arc<Mutex<Option<Arc<http::Handler>>>>,
}

impl State {
    pub(crate) fn new(ports: &Ports) -> Self {
        Self {
            limits: ports.resp.clone().unwrap_or_default(),
            has_redis_port: ports.resp.as_ref().is_some_and(|config| config.enabled),
            handler: Arc::default(),
        }
    }
}

/// Returns the node's handler. The handler refers to the node, so `cache` keeps it only until the
/// node has left.
fn handler_of(node: &Node, cache: &Arc<Mutex<Option<Arc<http::Handler>>>>) -> Arc<http::Handler> {
    let create = || {
        let leaving = node.clone();
        let cache = Arc::clone(cache);
        tokio::spawn(async move {
            leaving.has_left().await;
            cache.lock().take();
        });
        Arc::new(http::Handler::new(node))
    };
    Arc::clone(cache.lock().get_or_insert_with(create))
}

#[napi]
impl NativeNode {
    /// Returns the number of the Redis port that the options open, which may be 0.
    #[napi(getter)]
    pub fn redis_port(&self) -> Option<u32> {
        self.ports.has_redis_port.then(|| self.ports.limits.listen.port().into())
    }

    /// Resolves to the HTTP and Redis addresses as JSON.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn addresses(&self, call: u32) -> Result<()> {
        self.with_node(call, async |node| {
            let http = node.http_address();
            let redis = node.redis_address();
            Value::text(json!({ "http": http, "redis": redis }).to_string())
        })
    }

    /// Handles a `GET` request for the page. Resolves to the status and headers as JSON, and the
    /// body.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn http_get(&self, call: u32, path: String) -> Result<()> {
        let route = path.split('?').next().unwrap_or_default();
        if matches!((&*self.stage.borrow(), route), (Stage::Starting, "/healthz" | "/readyz")) {
            let (status, body) = http::startup::answer(route);
            let head = Value::text(json!({ "status": status, "headers": [] }).to_string());
            self.port.answer(call, Value::Array(vec![head, Value::Bytes(body.into())]));
            return Ok(());
        }
        let handler = Arc::clone(&self.ports.handler);
        self.with_node(call, async move |node| {
            let answer = handler_of(&node, &handler).get(&path).await;
            let head = json!({ "status": answer.status, "headers": answer.headers });
            Value::Array(vec![Value::text(head.to_string()), Value::Bytes(answer.body)])
        })
    }

    /// Opens a Redis port for in-process clients, and returns its host, port and password as JSON.
    /// `call` resolves when the port closes.
    ///
    /// # Errors
    /// Fails if no port can be bound.
    #[napi]
    pub fn open_private_redis(&self, call: u32) -> Result<String> {
        let private = or_throw(PrivateRedis::bind())?;
        let limits = self.ports.limits.clone();
        let host = private.address().ip();
        let port = private.address().port();
        let login = json!({ "host": host, "port": port, "password": private.password() });
        self.with_node(call, async move |node| {
            if let Err(error) = private.serve(node, limits).await {
                tracing::error!(%error, "cannot serve the Redis clients of this process");
            }
            Value::Null
        })?;
        Ok(login.to_string())
    }
}
