//! Resolves the seeds: IP addresses, and host names whose addresses may change.
//!
//! Invariant: with IP addresses only, as in a simulation, the system's resolver is never called.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::ordered::OrdSet;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Error;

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
    pub fn with_faults(
        lookup: impl Fn(&str) -> Option<Vec<SocketAddr>> + Send + Sync + 'static,
        refuses: impl Fn(SocketAddr) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { lookup: Arc::new(lookup), refuses: Some(Arc::new(refuses)) }
    }

    /// Returns whether `address` refuses packets, or `None` if the simulation does not tell.
    pub fn refuses(&self, address: SocketAddr) -> Option<bool> {
        self.refuses.as_ref().map(|refuses| refuses(address))
    }
}

/// Why a seed has no address.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LookupError {
    /// The name server has answered that the name does not exist, or has no address.
    #[error("{0}")]
    Absent(String),
    #[error("{0}")]
    Failed(String),
}

impl From<dns_lookup::LookupError> for LookupError {
    fn from(error: dns_lookup::LookupError) -> Self {
        use dns_lookup::LookupErrorKind::{NoData, NoName};
        let text = error.to_string();
        if matches!(error.kind(), NoName | NoData) {
            Self::Absent(text)
        } else {
            Self::Failed(text)
        }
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
///
/// The standard library would not tell a missing name from a failing name server.
async fn lookup_host(seed: &str) -> Result<Vec<SocketAddr>, LookupError> {
    let failed = |error: &dyn fmt::Display| LookupError::Failed(error.to_string());
    let parts = seed.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or_else(|| failed(&"it is not of the form HOST:PORT"))?;
    let host = host.to_owned();
    let lookup = move || {
        let found = dns_lookup::lookup_host(&host)?.take(ADDRESSES_MAX);
        Ok(found.map(|ip| SocketAddr::new(ip, port)).collect())
    };
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || done.send(lookup())).map_err(|it| failed(&it))?;
    result.await.map_err(|it| failed(&it))?
}

/// Resolves a seed to at least one address.
pub async fn resolve(
    seed: &str,
    resolver: Option<&Resolver>,
) -> Result<Vec<SocketAddr>, LookupError> {
    let no_answer =
        || LookupError::Failed(format!("no answer within {} s", LOOKUP_TIMEOUT.as_secs()));
    let resolved = match (seed.parse(), resolver) {
        (Ok(address), _) => vec![address],
        (Err(_), Some(resolver)) => (resolver.lookup)(seed).ok_or_else(no_answer)?,
        (Err(_), None) => {
            timeout(LOOKUP_TIMEOUT, lookup_host(seed)).await.map_err(|_| no_answer())??
        }
    };
    if resolved.is_empty() {
        return Err(LookupError::Absent("the name has no address".to_owned()));
    }
    Ok(resolved)
}

/// Resolves the seeds concurrently. Returns their addresses, and a message for each failure.
pub async fn resolve_all(seeds: &[String]) -> (Vec<SocketAddr>, Vec<String>) {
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
    #[cfg(target_os = "linux")]
    fn a_missing_name_is_told_from_a_failing_name_server() {
        // The values of `EAI_NONAME`, `EAI_NODATA`, `EAI_AGAIN` and `EAI_FAIL`.
        for (code, is_absent) in [(-2, true), (-5, true), (-3, false), (-4, false)] {
            let error = LookupError::from(dns_lookup::LookupError::new(code));
            assert_eq!(matches!(error, LookupError::Absent(_)), is_absent, "{error}");
        }
    }

    #[tokio::test]
    async fn names_are_resolved() {
        let seeds = Seeds { names: vec!["localhost:7400".into()], ..Seeds::default() };
        assert!(seeds.resolve().await.iter().any(|a| a.ip().is_loopback() && a.port() == 7_400));
    }
}
