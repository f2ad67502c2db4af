//! The ACL users that this node uses to authenticate and authorize clients.
//!
//! The users are *open* if a client can do everything without a password. Invariant: only a log
//! entry or [`KnownUsers::release`] can make them open. Skipping entries, e.g. by installing a
//! snapshot, cannot: the new state may come from a cluster that never had this node's passwords.

use std::sync::Arc;

use quorate_data::keyspace::Users;

#[derive(Clone, Debug, Default)]
pub struct KnownUsers {
    pub users: Arc<Users>,
    /// Whether the copy is recent enough to serve clients.
    pub is_current: bool,
    /// The cluster's users, while they are open to all and this node keeps earlier ones in effect.
    /// `node/redis_clients/users.rs` ends that.
    pub withheld: Option<Arc<Users>>,
    /// Whether `users` is from the stored copy of another cluster.
    pub is_foreign: bool,
}

impl KnownUsers {
    /// Returns the users that the cluster has.
    pub fn of_cluster(&self) -> &Arc<Users> {
        self.withheld.as_ref().unwrap_or(&self.users)
    }

    /// Takes the cluster's users. `has_skipped` says that they do not follow from a log entry.
    /// Returns `true` if they have changed.
    ///
    /// If a snapshot or a new feed would open the node to all clients, the earlier users stay in
    /// effect. Otherwise joining a cluster that began empty would remove the passwords.
    pub(super) fn update(&mut self, users: Arc<Users>, has_skipped: bool) -> bool {
        let may_open = !has_skipped || self.users.is_open();
        let has_changed = !Arc::ptr_eq(self.of_cluster(), &users);
        if users.is_open() && (self.withheld.is_some() || has_skipped && !self.users.is_open()) {
            self.withheld = Some(users);
            self.is_current = false;
        } else {
            *self = Self { users, is_current: self.is_current, ..Self::default() };
        }
        debug_assert!(may_open || !self.users.is_open(), "only a log entry may open the node");
        has_changed
    }

    /// Puts `users` into effect on this node, if they are closed and the present ones are open.
    pub fn keep_closed(&mut self, users: &Arc<Users>) {
        if self.users.is_open() && !users.is_open() {
            self.withheld = Some(std::mem::replace(&mut self.users, Arc::clone(users)));
            self.is_current = false;
            self.is_foreign = true;
        }
    }

    /// Puts the cluster's users into effect, although they are open to all.
    pub fn release(&mut self) {
        *self = Self { users: Arc::clone(self.of_cluster()), ..Self::default() };
    }
}
