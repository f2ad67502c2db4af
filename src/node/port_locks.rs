//! Records the Redis ports' authentication requirements, so that the HTTP port can match them.

use super::Node;
use crate::data::command::users::{DEFAULT, PasswordHash};

/// The credentials that the Redis ports are configured with.
#[derive(Debug, Default)]
pub(super) struct PortLocks {
    /// The password of the port that was opened last.
    password: Option<PasswordHash>,
    needs_certificate: bool,
}

impl Node {
    /// Records a Redis port's credentials, even while another process is serving its address.
    pub(crate) fn add_port_lock(&self, password: Option<PasswordHash>, needs_certificate: bool) {
        let mut locks = self.0.ports.locks.lock();
        locks.password = password.or(locks.password);
        locks.needs_certificate |= needs_certificate;
    }

    /// Returns `true` if a client has all rights without a password.
    pub(crate) fn is_open_to_all(&self, has_certificate: bool) -> bool {
        let Some(user) = self.known_user(&DEFAULT) else { return false };
        let locks = self.0.ports.locks.lock();
        (has_certificate || !locks.needs_certificate)
            && user.accepts(None, locks.password)
            && user.is_unrestricted()
    }

    /// Returns `true` if this is the password of a user with all rights. An empty name stands for
    /// the default user. Does not ask the leader, because `recover` must work without one.
    pub(crate) fn grants_all_rights(&self, name: &[u8], password: &[u8]) -> bool {
        let name = if name.is_empty() { b"default" } else { name };
        let port = self.0.ports.locks.lock().password.filter(|_| name == b"default");
        self.known_user(name).is_some_and(|user| {
            // A user without a password accepts any, which proves nothing.
            !user.is_open(port)
                && user.accepts(Some(PasswordHash::of(password)), port)
                && user.is_unrestricted()
        })
    }
}
