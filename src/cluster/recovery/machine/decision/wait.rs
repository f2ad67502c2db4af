//! The reasons for which a node without a leader waits instead of restarting the cluster, and their
//! texts for the operator.
//!
//! A message suggests `quorate recover` only if no reachable node can get a majority.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;

use quorate_base::ids::{NodeId, Placement};

const LISTED_MAX: usize = 5;
const RECOVER_HINT: &str = "If they are gone for good, run `quorate recover`";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Enough voters run to elect a leader.
    Election,
    /// These nodes may have a newer copy.
    Machines(Vec<Placement>),
    /// The location of the newest copy is unknown, and these seeds are silent.
    Seeds(Vec<SocketAddr>),
    /// Another node has the newest copy.
    Owner { node: NodeId, placement: Placement, is_stored: bool },
    /// No reachable node may lead.
    Voter,
    /// Copies or records were lost, so the newest state is in doubt. A cluster with a data folder
    /// does not continue by itself then.
    Operator,
    /// This cluster began empty while a seed was silent, and that node has the fleet's state.
    Outranked(Placement),
    /// The store or its lease allows no start yet. The text says why.
    Store(String),
    /// This node is about to take the store's lease.
    Acquire,
}

fn machine(placement: &Placement) -> String {
    match placement.host.as_str() {
        "" => placement.address.to_string(),
        host => format!("{host} ({})", placement.address),
    }
}

fn list(names: impl Iterator<Item = String>) -> String {
    let names: BTreeSet<_> = names.collect();
    let more = (names.len() > LISTED_MAX).then(|| format!("{} more", names.len() - LISTED_MAX));
    names.into_iter().take(LISTED_MAX).chain(more).collect::<Vec<_>>().join(", ")
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = match self {
            Self::Machines(missing) => list(missing.iter().map(machine)),
            Self::Seeds(seeds) => list(seeds.iter().map(ToString::to_string)),
            Self::Store(text) => return f.write_str(text),
            Self::Acquire => {
                return f.write_str("this node is loading the state and taking the store's lease");
            }
            Self::Election => return f.write_str("most voters answer, and are electing a leader"),
            Self::Owner { placement, .. } => {
                return write!(f, "waiting for {}, which has the newest state", machine(placement));
            }
            Self::Voter => {
                return f.write_str("no node may vote or bootstrap: start a node that may");
            }
            Self::Operator => {
                return write!(f, "most voters have lost their state. {RECOVER_HINT}");
            }
            Self::Outranked(placement) => {
                let owner = machine(placement);
                return write!(
                    f,
                    "this cluster began empty, and {owner} has the fleet's state; see what that node waits for"
                );
            }
        };
        write!(
            f,
            "waiting for {names}, which may have a newer state: start the processes there, or mend the network. {RECOVER_HINT}"
        )
    }
}
