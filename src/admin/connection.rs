//! An operator command's connection to a node, over either its HTTP port or its cluster port.

use std::fmt;
use std::io::Read;

use serde_json::Value;

use super::arguments::{FleetSelector, NodeSelector};
use super::fleet::{FleetConnection, NodePreference, STATUS_BYTES_MAX};
use super::target::{self, Environment};
use super::{Failure, http, plain};
use crate::node::monitoring::operator::Request;

pub(super) enum Connection {
    /// The URL of an HTTP port.
    Http(String, http::Credentials),
    Fleet(Box<FleetConnection>),
}

impl Connection {
    /// Connects to the node that the flags select. `preference` applies if they name no node.
    pub(super) fn open(
        selector: &NodeSelector,
        preference: NodePreference<'_>,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let NodeSelector { http, fleet: FleetSelector { url, cluster, node }, access } = selector;
        let over_http = |base: &str| {
            http::Credentials::read(base, access).map(|it| Self::Http(base.to_owned(), it))
        };
        if let Some(base) = http {
            return over_http(base);
        }
        let is_explicit =
            url.is_some() || cluster.is_some() || node.is_some() || environment.url.is_some();
        if !is_explicit && !http::is_closed(&environment.http) {
            return over_http(&environment.http);
        }
        let target = match target::find(url.as_deref(), cluster.as_ref(), environment) {
            Err(failure) if !is_explicit => {
                let port = &environment.http;
                let reason = failure.text();
                return Err(Failure::Fatal(format!("nothing listens at {port}, and {reason}")));
            }
            result => result?,
        };
        let preference = node.as_deref().map_or(preference, NodePreference::Named);
        Ok(Self::Fleet(Box::new(FleetConnection::open(&target, preference)?)))
    }

    pub(super) fn request(&self, request: Request) -> Result<Box<dyn Read + '_>, Failure> {
        Ok(match self {
            Self::Http(base, credentials) => Box::new(http::request(base, credentials, request)?),
            Self::Fleet(fleet) => Box::new(fleet.request(request)?),
        })
    }

    pub(super) fn json(&self, request: Request) -> Result<Value, Failure> {
        let mut bytes = Vec::new();
        let read = self.request(request)?.take(STATUS_BYTES_MAX).read_to_end(&mut bytes);
        read.map_err(|error| Failure::Fatal(format!("the answer of {self} broke off: {error}")))?;
        let not_json = |error| Failure::Fatal(format!("{self} did not return JSON: {error}"));
        serde_json::from_slice(&bytes).map_err(not_json)
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http(base, _) => write!(f, "the node at {base}"),
            Self::Fleet(fleet) => {
                write!(f, "node {} at {}", plain(&fleet.node.name), fleet.node.address)
            }
        }
    }
}
