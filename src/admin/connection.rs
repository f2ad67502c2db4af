//! The way from a command to one node: its HTTP port or its cluster port.
//!
//! Owns the choice between the two. Invariant: a command gets the same answers either way.

use std::fmt;
use std::io::Read;

use serde_json::Value;

use super::arguments::Choice;
use super::fleet::{Fleet, STATUS_BYTES_MAX, Wanted};
use super::target::{self, Environment};
use super::{Failure, http, plain};
use crate::node::operator::Request;

pub(super) enum Connection {
    /// The URL of an HTTP port.
    Http(String),
    Fleet(Box<Fleet>),
}

impl Connection {
    /// Finds the node that the flags choose. `wanted` applies where they name a cluster and no node.
    pub(super) fn open(
        choice: &Choice,
        wanted: Wanted<'_>,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let Choice { http, url, cluster, node } = choice;
        if let Some(base) = http {
            return Ok(Self::Http(base.clone()));
        }
        let is_chosen =
            url.is_some() || cluster.is_some() || node.is_some() || environment.url.is_some();
        if !is_chosen && !http::is_closed(&environment.http) {
            return Ok(Self::Http(environment.http.clone()));
        }
        let target = match target::find(url.as_deref(), cluster.as_ref(), environment) {
            Err(failure) if !is_chosen => {
                let (port, why) = (&environment.http, failure.text());
                return Err(Failure::Fatal(format!("nothing listens at {port}, and {why}")));
            }
            found => found?,
        };
        let wanted = node.as_deref().map_or(wanted, Wanted::Named);
        Ok(Self::Fleet(Box::new(Fleet::open(&target, wanted)?)))
    }

    /// Gives the body of the node's answer.
    pub(super) fn ask(&self, request: Request) -> Result<Box<dyn Read + '_>, Failure> {
        Ok(match self {
            Self::Http(base) => Box::new(http::request(base, request)?),
            Self::Fleet(fleet) => Box::new(fleet.ask(request)?),
        })
    }

    /// Gives an answer that is JSON.
    pub(super) fn json(&self, request: Request) -> Result<Value, Failure> {
        let mut bytes = Vec::new();
        let read = self.ask(request)?.take(STATUS_BYTES_MAX).read_to_end(&mut bytes);
        read.map_err(|error| Failure::Fatal(format!("the answer of {self} broke off: {error}")))?;
        let wrong = |error| Failure::Fatal(format!("{self} did not return JSON: {error}"));
        serde_json::from_slice(&bytes).map_err(wrong)
    }
}

/// Names the node.
impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http(base) => write!(f, "the node at {base}"),
            Self::Fleet(fleet) => {
                write!(f, "node {} at {}", plain(&fleet.node.name), fleet.node.address)
            }
        }
    }
}
