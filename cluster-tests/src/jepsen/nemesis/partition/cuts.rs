//! Installs and heals network cuts, and verifies both with probe packets.
//!
//! Cuts count as installed only if the bridge lists exactly them, and probes pass on all other
//! links and on none of these.

use std::collections::BTreeSet;

use super::super::{FaultEnv, FaultStatus};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::network::Cut;

/// Installs and verifies `cuts`. `detail` describes them for the report.
pub(in super::super) async fn install(
    env: &FaultEnv,
    cuts: &BTreeSet<Cut>,
    detail: &str,
) -> FaultStatus {
    let Some(network) = env.cluster.network() else {
        return FaultStatus::Skipped("the nodes have no network of their own".into());
    };
    if cuts.is_empty() {
        return FaultStatus::Skipped(format!("{detail}: nothing is to be cut with so few nodes"));
    }
    if let Err(failure) = network.cut(cuts) {
        return FaultStatus::Indeterminate(format!("{detail}: {failure}"));
    }
    match network.cuts() {
        Ok(listed) if listed == *cuts => {}
        Ok(listed) => {
            return FaultStatus::Indeterminate(format!("{detail}: the bridge lists {listed:?}"));
        }
        Err(failure) => return FaultStatus::Indeterminate(format!("{detail}: {failure}")),
    }
    let passed = network.probes().reachable(cuts).await;
    let leaked: Vec<&Cut> = passed.intersection(cuts).collect();
    let pairs = network.pairs();
    let missing: Vec<&Cut> = pairs.difference(cuts).filter(|pair| !passed.contains(pair)).collect();
    if leaked.is_empty() && missing.is_empty() {
        return FaultStatus::Installed(detail.to_owned());
    }
    FaultStatus::Indeterminate(format!(
        "{detail}: through cuts {leaked:?}, missing elsewhere {missing:?}"
    ))
}

/// Removes all cuts and verifies that all nodes reach each other.
pub(in super::super) async fn heal(env: &FaultEnv) -> Outcome {
    let Some(network) = env.cluster.network() else { return Ok(()) };
    network.cut(&BTreeSet::new())?;
    let listed = network.cuts()?;
    if !listed.is_empty() {
        return Err(Failure::new(format!("after the heal the bridge still cuts {listed:?}")));
    }
    let passed = network.probes().reachable(&BTreeSet::new()).await;
    let pairs = network.pairs();
    let missing: Vec<&Cut> = pairs.difference(&passed).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!("after the heal no packet passes from and to {missing:?}")))
}
