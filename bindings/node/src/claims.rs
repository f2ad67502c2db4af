//! Claims for JavaScript, identified by numbers.
//!
//! `lib/client/claim.cjs` orders the calls of one claim. Invariant: a claim stays here until it
//! ends, even if JavaScript no longer refers to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use napi::Result;
use napi_derive::napi;
use parking_lot::Mutex;
use quorate::node::{Claim, ClaimError};

use crate::classes::{NativeNode, Word, bytes};
use crate::port::{Kind, Port};
use crate::value::{Failure, Value};

/// The claims that JavaScript holds.
pub(crate) type Claims = Arc<Mutex<BTreeMap<u32, Arc<Claim>>>>;

fn error_value(error: &impl ToString) -> Value {
    Value::Error(Failure::from_text(error.to_string()))
}

/// Converts the result of a claim's call, to `false` if the claim has ended.
pub(crate) fn outcome(result: std::result::Result<(), ClaimError>) -> Value {
    match result {
        Ok(()) => Value::Boolean(true),
        Err(ClaimError::Lost { .. }) => Value::Boolean(false),
        Err(error) => error_value(&error),
    }
}

/// Keeps a new claim under `number` until it ends, and returns the answer to its request.
fn granted(
    result: std::result::Result<Option<Claim>, impl ToString>,
    number: u32,
    claims: Claims,
    port: Arc<Port>,
) -> Value {
    let claim = match result {
        Ok(Some(claim)) => claim,
        Ok(None) => return Value::Null,
        Err(error) => return error_value(&error),
    };
    let epoch = Value::Number(claim.epoch().cast_signed());
    let saved = claim.saved().cloned().map_or(Value::Null, Value::Bytes);
    let value = Value::Array(vec![epoch, saved, Value::Boolean(claim.is_given_up())]);
    let lost = claim.lost();
    claims.lock().insert(number, Arc::new(claim));
    tokio::spawn(async move {
        lost.await;
        claims.lock().remove(&number);
        port.send(Kind::Request, number, Value::Array(Vec::new()));
    });
    value
}

#[napi]
#[expect(clippy::missing_errors_doc, reason = "all fail when there are no threads for them")]
impl NativeNode {
    /// Claims a name. Resolves to null or `[epoch, saved state, is_given_up]`. The end of the claim
    /// is reported under `number`. The saves of an internal claim do not wait for the store.
    #[napi]
    pub fn claim(
        &self,
        call: u32,
        name: Word,
        keep_ms: Option<i64>,
        number: u32,
        is_internal: Option<bool>,
    ) -> Result<()> {
        let keep =
            keep_ms.map_or(Claim::KEEP_FOR_EVER, |ms| Duration::from_millis(ms.unsigned_abs()));
        let name = bytes(name);
        let claims = Arc::clone(&self.claims);
        let port = Arc::clone(&self.port);
        self.with_node(call, async move |node| {
            node.ready().await;
            let claim = match is_internal {
                Some(true) => node.take_claim(&name, keep, true).await,
                Some(false) | None => node.claim_keeping(&name, keep).await,
            };
            granted(claim, number, claims, port)
        })
    }

    /// Rejects if `name` cannot be that of a singleton.
    #[napi]
    pub fn check_singleton(&self, call: u32, name: String) -> Result<()> {
        self.with_node(call, async move |node| {
            node.ready().await;
            let refusal = |error| error_value(&format!("ERR {error}"));
            node.check_singleton(&name).map_or_else(refusal, |()| Value::Null)
        })
    }

    /// Like `claim`, for a singleton.
    #[napi]
    pub fn claim_singleton(&self, call: u32, name: String, number: u32) -> Result<()> {
        let claims = Arc::clone(&self.claims);
        let port = Arc::clone(&self.port);
        self.with_node(call, async move |node| {
            granted(node.claim_singleton(&name).await, number, claims, port)
        })
    }

    /// Saves state, or releases or finishes the claim. Resolves to false if the claim has ended.
    #[napi]
    pub fn use_claim(
        &self,
        call: u32,
        number: u32,
        verb: String,
        state: Option<Word>,
    ) -> Result<()> {
        let claim = self.claims.lock().get(&number).cloned();
        let state = state.map(bytes);
        self.with_node(call, async move |_| {
            let Some(claim) = claim else { return Value::Boolean(false) };
            let result = match verb.as_str() {
                "save" => claim.save(state.unwrap_or_default()).await,
                "save-durable" => claim.save_durable(state.unwrap_or_default()).await,
                "release" => claim.release(state).await,
                "finish" => claim.finish().await,
                _ => return error_value(&format!("ERR a claim has no '{verb}'")),
            };
            outcome(result)
        })
    }

    /// Resolves once all that this node has seen committed would survive the loss of its machine.
    #[napi]
    pub fn durable(&self, call: u32) -> Result<()> {
        self.with_node(call, async move |node| {
            node.ready().await;
            node.durable().await.map_or_else(|error| error_value(&error), |()| Value::Null)
        })
    }

    /// Like `durable`, but goes on waiting while the store is only slow.
    #[napi]
    pub fn await_slow_upload(&self, call: u32) -> Result<()> {
        self.with_node(call, async move |node| {
            node.ready().await;
            node.await_slow_upload()
                .await
                .map_or_else(|error| error_value(&error), |()| Value::Null)
        })
    }

    /// Returns whether `durable` would depend on the store now.
    #[napi]
    pub fn needs_upload(&self) -> bool {
        self.started().is_some_and(|node| node.needs_upload())
    }

    /// Resolves to the owner as `[node id, node name, epoch]`, or null.
    #[napi]
    pub fn owner(&self, call: u32, name: Word) -> Result<()> {
        let name = bytes(name);
        self.with_node(call, async move |node| {
            node.ready().await;
            match node.owner(&name).await {
                Ok(Some(owner)) => Value::Array(vec![
                    Value::text(owner.node.to_string()),
                    Value::text(owner.name),
                    Value::Number(owner.epoch.cast_signed()),
                ]),
                Ok(None) => Value::Null,
                Err(error) => error_value(&error),
            }
        })
    }

    /// Resolves to the last state saved for `name`, or null.
    #[napi]
    pub fn saved(&self, call: u32, name: Word) -> Result<()> {
        let name = bytes(name);
        self.with_node(call, async move |node| {
            node.ready().await;
            let saved = node.saved(&name).await;
            saved
                .map_or_else(|error| error_value(&error), |it| it.map_or(Value::Null, Value::Bytes))
        })
    }

    /// Resolves to `[has an owner, the last bytes of the saved state or null]` for each name.
    /// `tail_len` limits the number of bytes.
    #[napi]
    pub fn survey(&self, call: u32, names: Vec<Word>, tail_len: u8) -> Result<()> {
        let names = names.into_iter().map(bytes).collect();
        self.with_node(call, async move |node| {
            node.ready().await;
            let found = match node.survey_claims(names, tail_len).await {
                Ok(found) => found,
                Err(error) => return error_value(&error),
            };
            let pairs = found.into_iter().map(|(is_owned, tail)| {
                Value::Array(vec![Value::Boolean(is_owned), tail.map_or(Value::Null, Value::Bytes)])
            });
            Value::Array(pairs.collect())
        })
    }

    /// Reports the names that have a saved state but no owner under `number` until `end_respond`.
    #[napi]
    pub fn vacant(
        &self,
        call: u32,
        prefix: Word,
        number: u32,
        at_once: Option<bool>,
    ) -> Result<()> {
        let prefix = bytes(prefix);
        let port = Arc::clone(&self.port);
        let begin =
            self.spawn_listener(number, async move |mut vacant: quorate::node::Vacant| {
                while let Some(name) = vacant.next().await {
                    let value = Value::Array(vec![Value::Text(name)]);
                    port.send(Kind::Request, number, value);
                    port.wait_for_space().await;
                }
            })?;
        self.with_node(call, async move |node| {
            node.ready().await;
            let vacant = node.vacant(&prefix);
            begin(if at_once == Some(true) { vacant.without_delay() } else { vacant })
        })
    }
}
