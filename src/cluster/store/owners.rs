//! Keeps a process of another service, such as a preview or a developer's machine, from taking over
//! the object store of a production cluster.
//!
//! The store names the services that own it. This file decides whether a process is an owner, may
//! only join the running cluster, or may only read. It does no I/O.
//!
//! This guards against copied environment variables, not against an attacker who has the secret.
//!
//! A leader adds its service to the head, by a name such as `railway/SERVICE@ENVIRONMENT`; see
//! `src/node/config/platform.rs`. Off the known platforms, the name is `production` with
//! `NODE_ENV=production`, and otherwise `local`. A `local` process, a preview on Render or Heroku,
//! and a dyno other than `web` add nothing. Two Heroku apps, or services of one name in two Cloud
//! Run projects, cannot be told apart.
//!
//! The check covers only the store. Two fleets that meet at a reused address refuse each other if
//! they name different stores; see `state.rs`.

use serde::{Deserialize, Serialize};

/// Lists the services that own the store, in place of those that its head names.
pub const OWNER_VARIABLE: &str = "QUORATE_STORE_OWNER";
const OWNERS_MAX: usize = 16;

/// The service to which this process belongs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    /// `PLATFORM/SERVICE[@ENVIRONMENT]`, or one word off the known platforms.
    pub name: String,
    pub kind: ServiceKind,
    /// The names in [`OWNER_VARIABLE`].
    pub declared: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServiceKind {
    /// It becomes an owner of the store that it uses.
    Server,
    /// Perhaps a developer's machine or a one-off job, which must not lock the game out.
    #[default]
    Unknown,
    /// The platform has made it for a pull request.
    Preview,
}

/// What a process may do with a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Owner,
    /// It may join the running fleet, but takes no lease on its own.
    Guest,
    /// It only reads.
    Stranger,
}

/// The owners that a head names. The order of the fields is the stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owners {
    pub(crate) names: Vec<String>,
    /// Whether a release without owners has used the store. Its fleet may span further services.
    is_inherited: bool,
}

fn platform(name: &str) -> Option<&str> {
    Some(name.split_once('/')?.0)
}

fn environment(name: &str) -> Option<&str> {
    Some(name.split_once('@')?.1)
}

impl Service {
    pub(super) fn is_on_platform(&self) -> bool {
        platform(&self.name).is_some()
    }

    fn is_declared(&self) -> bool {
        self.declared.contains(&self.name)
    }

    /// Returns what this process may do with a store of `owners`. `names_hosts` says that the URL
    /// names other machines, and so defines the fleet itself.
    ///
    /// - A process is an *owner* if the head or its own `QUORATE_STORE_OWNER` names its service, or
    ///   if the head names no service. It may do everything.
    /// - It is a *guest* if it may be sharing the fleet on purpose. That is so if its URL names
    ///   hosts, if it is in the owner's Railway environment, if neither is on a known platform, or
    ///   if both are on the same platform and the store is older than release 0.7. A preview is
    ///   never a guest, nor is a process in another environment of the owner's platform. A guest
    ///   may join the running cluster. It takes the lease only if it has been a member, has a copy
    ///   on its machine, or runs on a host that its URL names.
    /// - Any other process is a *stranger*. It writes nothing to the store, and says how to get a
    ///   store of its own. If it is a preview whose URL names hosts, it does not even start.
    pub(super) fn standing(&self, owners: &Owners, names_hosts: bool) -> Standing {
        if self.is_declared() || owners.names.is_empty() || owners.names.contains(&self.name) {
            return Standing::Owner;
        }
        let own = &self.name;
        let may_share = |owner: &String| {
            if platform(owner) != platform(own) {
                return names_hosts;
            }
            // Without an environment, a platform does not tell a worker from a staging service.
            let is_ambiguous = self.is_on_platform() && environment(own).is_none();
            environment(owner) == environment(own)
                && (!is_ambiguous || names_hosts || owners.is_inherited)
        };
        if self.kind != ServiceKind::Preview && owners.names.iter().any(may_share) {
            Standing::Guest
        } else {
            Standing::Stranger
        }
    }

    /// The same for a head of release 0.6 or earlier, which lists no owners.
    ///
    /// The hash of the service in `head.seeds` then stands for the owner, and any other service is
    /// a guest, or a stranger if it is a preview. Only Heroku's `web` is an owner in any case. So
    /// if another service was the last to use such a store, the game must adopt it.
    pub(super) fn legacy_standing(&self, is_other_service: bool) -> Standing {
        match self.kind {
            _ if self.is_declared() || !is_other_service => Standing::Owner,
            ServiceKind::Preview => Standing::Stranger,
            // The other one was a worker or a one-off dyno.
            ServiceKind::Server if platform(&self.name) == Some("heroku") => Standing::Owner,
            ServiceKind::Server | ServiceKind::Unknown => Standing::Guest,
        }
    }

    /// Returns the owners that a leader of this service writes over `found`.
    ///
    /// A leader whose `QUORATE_STORE_OWNER` names its own service replaces the head's list by that
    /// variable. A store is adopted in this way, and not by a switch, because previews copy every
    /// variable. A copy of this one does a preview no good, since it names another service. The
    /// price is that a move to another service takes one start to learn the new name.
    pub(super) fn next_owners(&self, found: Option<&Owners>, names_hosts: bool) -> Owners {
        if self.is_declared() {
            let names = self.declared.iter().take(OWNERS_MAX).cloned().collect();
            return Owners { names, is_inherited: false };
        }
        let mut owners = found.cloned().unwrap_or(Owners { names: Vec::new(), is_inherited: true });
        // A stranger leads only for an operator, as in `quorate restore`.
        if self.kind == ServiceKind::Server
            && self.standing(&owners, names_hosts) != Standing::Stranger
            && !owners.names.contains(&self.name)
            && owners.names.len() < OWNERS_MAX
        {
            owners.names.push(self.name.clone());
        }
        owners
    }

    /// Says why this process does not get the store, and what to do.
    pub(crate) fn advice(&self, owners: Option<&Owners>) -> String {
        let name = &self.name;
        let owners = owners.map(|it| it.names.join(","));
        let sharing = owners.as_ref().map(|owners| {
            format!(". To run both as one fleet, set {OWNER_VARIABLE}={owners},{name} on both")
        });
        format!(
            "it belongs to {}, and this process to {name}. For a preview or a developer's machine, set QUORATE_STORE to a prefix of its own. To move the game here, set {OWNER_VARIABLE}={name}{}",
            owners.as_deref().unwrap_or("another service"),
            sharing.unwrap_or_default()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::ServiceKind::{Preview, Server, Unknown};
    use super::Standing::{Guest, Owner, Stranger};
    use super::*;

    fn service(name: &str, kind: ServiceKind) -> Service {
        Service { name: name.to_owned(), kind, declared: Vec::new() }
    }

    fn owned_by(name: &str) -> Owners {
        service(name, Server).next_owners(Some(&Owners::default()), false)
    }

    #[test]
    fn another_service_joins_only_where_that_may_be_meant() {
        // The standings are those in a new store, in an inherited one, and with hosts in the URL.
        for (owner, name, kind, expected) in [
            ("render/a", "render/a", Server, [Owner; 3]),
            ("render/a", "render/b", Server, [Stranger, Guest, Guest]),
            ("render/a", "render/b", Preview, [Stranger; 3]),
            ("render/a", "local", Unknown, [Stranger, Stranger, Guest]),
            ("render/a", "production", Server, [Stranger, Stranger, Guest]),
            ("railway/a@live", "railway/b@live", Server, [Guest; 3]),
            ("railway/a@live", "railway/a@pr-1", Server, [Stranger; 3]),
            ("production", "local", Unknown, [Guest; 3]),
        ] {
            let inherited = service(owner, Server).next_owners(None, false);
            let stores = [(owned_by(owner), false), (inherited, false), (owned_by(owner), true)];
            let found = stores.map(|(it, hosts)| service(name, kind).standing(&it, hosts));
            assert_eq!(found, expected, "{name} at {owner}");
        }
    }

    #[test]
    fn a_laptop_or_a_preview_that_comes_first_does_not_lock_the_game_out() {
        for first in [service("local", Unknown), service("render/b", Preview)] {
            let owners = first.next_owners(Some(&Owners::default()), false);
            assert_eq!(service("render/a", Server).standing(&owners, false), Owner);
        }
    }

    #[test]
    fn the_variable_adopts_a_store_only_for_the_service_that_it_names() {
        let with_variable =
            |name| Service { declared: vec!["fly/new".to_owned()], ..service(name, Server) };
        let before = owned_by("render/old");
        assert_eq!(with_variable("fly/new").standing(&before, false), Owner);
        assert_eq!(with_variable("fly/copy").next_owners(Some(&before), false), before);
        let after = with_variable("fly/new").next_owners(Some(&before), false);
        assert_eq!(service("fly/new", Server).standing(&after, false), Owner);
        assert_eq!(service("render/old", Server).standing(&after, false), Stranger);
        assert_eq!(with_variable("fly/copy").standing(&after, false), Stranger);
    }
}
