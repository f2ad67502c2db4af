//! Decides whether the holder of the object store's lease hands it to a process that asks for it.
//! It does no I/O.
//!
//! Containers that reach each other form one cluster. Where they do not, only the holder of the
//! lease may serve, so the lease should go where it is needed most: to the new process of a deploy,
//! or else to the process that the players reach. Four rules decide that:
//!
//! 1. Only a service that owns the store gets the lease (`owners.rs`).
//! 2. A free lease goes to any process that is there. A lease is free once it is released, once its
//!    only holder has provably ended (`lone_holder.rs`), or 9 s after its last renewal. A process
//!    that asks for it goes first, and the others wait 5 s longer, unless the holder has provably
//!    ended.
//! 3. A held lease goes to a process that needs it more than the holder does. This file implements
//!    that rule, and `hand_over.rs` has the steps.
//! 4. A holder that cannot renew keeps serving, unless another process may take the lease. It stops
//!    if one has announced itself (`successor.rs`), or if it is the only container and the store
//!    keeps refusing its key (`outage.rs`).
//!
//! Invariant: the comparison decides only who serves. The lease keeps two processes from serving at
//! once, whatever is decided here, because the holder stops and stores its last write before it
//! releases the lease.

use quorate_base::ids::{FormationId, NodeId};
use serde::{Deserialize, Serialize};

use super::options::Instance;

/// A request for the lease. The order of the fields is the stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) node: NodeId,
    pub(super) counter: u64,
    /// The tenure whose holder is asked.
    pub(super) tenure: FormationId,
    pub(super) host: String,
    pub(super) instance: Instance,
    /// The opposite of [`LeaseDemand::is_new`]. It is not read, but 0.8.0 expects the field.
    pub(super) is_return: bool,
    /// Encoded on its own, behind the other fields.
    #[serde(skip)]
    pub(super) demand: LeaseDemand,
}

/// Why a process wants the lease. The default is no reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LeaseDemand {
    /// Whether its program reports a server.
    pub(super) is_server: bool,
    /// Whether it has yet to serve, and so cannot have passed a health check.
    pub(super) is_new: bool,
    pub(super) arrivals: Arrivals,
}

/// The new players that have lately tried to reach a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Arrivals {
    #[default]
    None,
    One,
    Repeated,
}

/// How much a process needs the lease, from the least to the most. The greater need gets it.
///
/// A process asks only when it could serve at once (`src/node/hosting/start.rs`), and can write to
/// the store. The holder hands over if the asker is in a higher row of this table than the holder
/// is. `activity.rs` tracks the facts.
///
/// | need | the asker | the holder |
/// |---|---|---|
/// | `Deploy` | has never served, and belongs to another deployment | never has this need |
/// | `NewPlayers` | keeps getting new players | has had a new player in the last 10 s, or has just got the lease |
/// | `Players` | has got one new player, had players when its own lease expired, or has never served | has had a player in the last 10 s |
/// | `Listening` | listens for players | has listened in the last 20 s |
/// | `None` | has none of these reasons | has not listened for 20 s |
///
/// If the holder does not listen, its predecessor asks before other processes do. A platform gets
/// 15 s to switch its traffic after a hand-over, so the former holder ignores the players who reach
/// it in that time. Where a platform names no deployment, the host name stands for it, and the host
/// from which the holder has taken over does not count as a deploy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    None,
    Listening,
    Players,
    NewPlayers,
    /// It is the new process of a deploy, which can pass its health check only with the lease.
    Deploy,
}

#[derive(Debug)]
pub(super) struct Holder {
    pub(super) instance: Instance,
    pub(super) host: String,
    /// The hosts from which this process has got the lease.
    pub(super) predecessors: Vec<String>,
}

impl Holder {
    /// Grants `request` if its need is greater than `own`, or returns why the lease stays here.
    pub(super) fn judge(&self, request: &Request, own: Need) -> Result<(), &'static str> {
        let demand = request.demand;
        let need = match demand.arrivals {
            _ if demand.is_new && self.is_other_deployment(request) => Need::Deploy,
            Arrivals::Repeated => Need::NewPlayers,
            Arrivals::One => Need::Players,
            Arrivals::None if !demand.is_server => Need::None,
            Arrivals::None if demand.is_new => Need::Players,
            Arrivals::None => Need::Listening,
        };
        let why = if demand.is_new { "it is no new deployment" } else { "players arrive at both" };
        (need > own).then_some(()).ok_or(why)
    }

    /// Where a platform names no deployment, the host name stands for it.
    fn is_other_deployment(&self, request: &Request) -> bool {
        match request.instance.deployment {
            Some(deployment) => self.instance.deployment != Some(deployment),
            // Some platforms give all containers the same host name.
            None => request.host == self.host || !self.predecessors.contains(&request.host),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: LeaseDemand =
        LeaseDemand { is_server: true, is_new: true, arrivals: Arrivals::None };

    fn request(host: &str, deployment: Option<u64>, demand: LeaseDemand) -> Request {
        Request {
            node: NodeId::from_random(1),
            counter: 1,
            tenure: FormationId::NONE,
            host: host.to_owned(),
            instance: Instance { service: None, deployment },
            is_return: !demand.is_new,
            demand,
        }
    }

    fn holder(deployment: Option<u64>) -> Holder {
        let instance = Instance { service: None, deployment };
        Holder { instance, host: "own".to_owned(), predecessors: vec!["old".to_owned()] }
    }

    #[test]
    fn the_lease_goes_to_the_better_use() {
        let former = |arrivals| LeaseDemand { is_new: false, arrivals, ..NEW };
        for (deployment, demand, yields_up_to) in [
            (2, NEW, Some(Need::NewPlayers)),
            (1, former(Arrivals::Repeated), Some(Need::Players)),
            (1, former(Arrivals::One), Some(Need::Listening)),
            (1, NEW, Some(Need::Listening)),
            (2, former(Arrivals::None), Some(Need::None)),
            (1, LeaseDemand { is_server: false, ..NEW }, None),
            (2, LeaseDemand::default(), None),
        ] {
            for usage in [Need::None, Need::Listening, Need::Players, Need::NewPlayers] {
                let answer = holder(Some(1)).judge(&request("b", Some(deployment), demand), usage);
                assert_eq!(answer.is_ok(), Some(usage) <= yields_up_to, "{demand:?} {usage:?}");
            }
        }
    }

    #[test]
    fn without_names_a_predecessors_host_is_no_deploy() {
        let grants = |host| holder(None).judge(&request(host, None, NEW), Need::Players).is_ok();
        assert_eq!(["old", "new", "own"].map(grants), [false, true, true]);
    }
}
