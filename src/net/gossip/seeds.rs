//! Resolves the seeds: IP addresses, and host names whose addresses may change.
//!
//! Invariant: with IP addresses only, as in a simulation, the system's resolver is never called.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Error;
use crate::base::ordered::OrdSet;

/// Timeout for resolving one name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const ADDRESSES_MAX: usize = 1024;

/// Replaces the system resolver in simulations. Maps `host:port` to addresses.
#[derive(Clone)]
pub struct Resolver {
    lookup: Arc<Lookup>,
    refuses: Option<Arc<dyn Fn(SocketAddr) -> bool + Send + Sync>>,
}

type Lookup = dyn Fn(&str) -> Option<Vec<SocketAddr>> + Send + Sync;

impl Resolver {
    /// Creates a resolver from a lookup function.
    pub fn new(lookup: impl Fn(&str) -> Vec<SocketAddr> + Send + Sync + 'static) -> Self {
        Self { lookup: Arc::new(move |seed| Some(lookup(seed))), refuses: None }
    }

    /// Creates a resolver whose `lookup` returns `None` if the name server does not answer.
    /// `refuses` stands for the ICMP message of a machine on which the port is closed.
    #[doc(hidden)]
    pub fn with_faults(
        lookup: impl Fn(&str) -> Option<Vec<SocketAddr>> + Send + Sync + 'static,
        refuses: impl Fn(SocketAddr) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { lookup: Arc::new(lookup), refuses: Some(Arc::new(refuses)) }
    }

    /// Returns whether `address` refuses packets, or `None` if the simulation does not tell.
    pub(crate) fn refuses(&self, address: SocketAddr) -> Option<bool> {
        self.refuses.as_ref().map(|refuses| refuses(address))
    }
}

/// Why a seed has no address.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum LookupError {
    /// The name server has answered that the name does not exist, or has no address.
    #[error("{0}")]
    Absent(String),
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for LookupError {
    /// The standard library passes on only the text of `getaddrinfo`, or on Windows its code.
    fn from(error: io::Error) -> Self {
        const TEXTS: [&str; 4] =
            ["not known", "No address", "does not resolve", "no usable address"];
        const CODES: [i32; 2] = [11_001, 11_004];
        let text = error.to_string();
        let is_absent = TEXTS.iter().any(|it| text.contains(it))
            || error.raw_os_error().is_some_and(|code| CODES.contains(&code));
        if is_absent { Self::Absent(text) } else { Self::Failed(text) }
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl PartialEq for Resolver {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.lookup, &other.lookup)
    }
}

/// Calls the system resolver on a detached thread. A lookup cannot be cancelled, so with
/// `spawn_blocking` it would delay the runtime's shutdown.
async fn lookup_host(seed: &str) -> io::Result<std::vec::IntoIter<SocketAddr>> {
    let seed = seed.to_owned();
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || done.send(seed.to_socket_addrs()))?;
    result.await.map_err(io::Error::other)?
}

/// Resolves a seed to at least one address.
pub(crate) async fn resolve(
    seed: &str,
    resolver: Option<&Resolver>,
) -> Result<Vec<SocketAddr>, LookupError> {
    let no_answer =
        || LookupError::Failed(format!("no answer within {} s", LOOKUP_TIMEOUT.as_secs()));
    let resolved = match (seed.parse(), resolver) {
        (Ok(address), _) => vec![address],
        (Err(_), Some(resolver)) => (resolver.lookup)(seed).ok_or_else(no_answer)?,
        (Err(_), None) => {
            let found =
                timeout(LOOKUP_TIMEOUT, lookup_host(seed)).await.map_err(|_| no_answer())?;
            found?.take(ADDRESSES_MAX).collect()
        }
    };
    if resolved.is_empty() {
        return Err(LookupError::Absent("the name has no address".to_owned()));
    }
    Ok(resolved)
}

/// Resolves the seeds concurrently. Returns their addresses, and a message for each failure.
pub(crate) async fn resolve_all(seeds: &[String]) -> (Vec<SocketAddr>, Vec<String>) {
    let mut addresses = Vec::new();
    let mut failures = Vec::new();
    let results = join_all(seeds.iter().map(|seed| resolve(seed, None))).await;
    for (seed, resolved) in seeds.iter().zip(results) {
        match resolved {
            Ok(resolved) => addresses.extend(resolved),
            Err(reason) => failures.push(format!("seed {seed} cannot be resolved: {reason}")),
        }
    }
    (addresses, failures)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Seeds {
    pub(super) addresses: OrdSet<SocketAddr>,
    /// Host names in the form `host:port`.
    pub(super) names: Vec<String>,
}

impl Seeds {
    /// Parses seeds, leaving out the `local` address.
    pub(super) fn parse(seeds: &[String], local: SocketAddr) -> Result<Self, Error> {
        let mut parsed = Self::default();
        for seed in seeds {
            if let Ok(address) = seed.parse::<SocketAddr>() {
                parsed.addresses.insert(address);
                continue;
            }
            let is_name = seed
                .rsplit_once(':')
                .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
            if !is_name {
                return Err(Error::Seed { seed: seed.clone() });
            }
            parsed.names.push(seed.clone());
        }
        parsed.addresses.remove(&local);
        Ok(parsed)
    }

    pub(super) async fn resolve(&self) -> OrdSet<SocketAddr> {
        let mut resolved = OrdSet::new();
        for name in &self.names {
            match resolve(name, None).await {
                Ok(addresses) => resolved.extend(addresses),
                Err(reason) => tracing::warn!(seed = %name, "cannot resolve this seed: {reason}"),
            }
        }
        resolved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_sorted_and_checked() {
        let local = "10.0.0.1:7400".parse().unwrap();
        let read = |seeds: &[&str]| {
            let seeds: Vec<_> = seeds.iter().map(|s| (*s).to_owned()).collect();
            Seeds::parse(&seeds, local)
        };
        let seeds =
            read(&["10.0.0.1:7400", "10.0.0.2:7400", "[::1]:7400", "db.local:7400"]).unwrap();
        assert_eq!(seeds.addresses.len(), 2);
        assert_eq!(seeds.names, ["db.local:7400"]);
        for invalid in ["", "db.local", "db.local:", ":7400", "db.local:99999", "10.0.0.2"] {
            assert!(read(&[invalid]).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_missing_name_is_told_from_a_failing_name_server() {
        for (text, is_absent) in [
            ("Name or service not known", true),
            ("Name does not resolve", true),
            ("nodename nor servname provided, or not known", true),
            ("Temporary failure in name resolution", false),
            ("Try again", false),
        ] {
            let error = LookupError::from(io::Error::other(text));
            assert_eq!(matches!(error, LookupError::Absent(_)), is_absent, "{text}");
        }
    }

    #[tokio::test]
    async fn names_are_resolved() {
        let seeds = Seeds { names: vec!["localhost:7400".into()], ..Seeds::default() };
        assert!(seeds.resolve().await.iter().any(|a| a.ip().is_loopback() && a.port() == 7_400));
    }
}
