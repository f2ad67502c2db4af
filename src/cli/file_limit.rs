//! Raises the soft limit on open files, which many systems set to 1,024. Never lowers it.

#[cfg(unix)]
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Does nothing, because Windows has no such limit.
#[cfg(not(unix))]
pub(crate) fn raise(_needed: u64) {}

/// Raises the soft limit to `needed`, capped by the hard limit.
#[cfg(unix)]
pub(crate) fn raise(needed: u64) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let new_limit = maximum.map_or(needed, |maximum| needed.min(maximum));
    let Some(current) = current.filter(|current| *current < new_limit) else { return };
    // Not fatal: the node just serves fewer clients.
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(new_limit), maximum }) {
        tracing::warn!(
            "the limit of {current} open files cannot be raised to {new_limit}: {error}"
        );
    }
}
