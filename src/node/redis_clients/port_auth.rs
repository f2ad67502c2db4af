//! Remembers which password or certificate the Redis ports require, so that the HTTP port can
//! demand the same for administrative requests and is no way around them.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_data::command::users::{DEFAULT, PasswordHash};

use super::users::Acl;

/// The credentials that the Redis ports are configured with.
#[derive(Debug, Default)]
struct Credentials {
    /// The password of the port that was opened last.
    password: Option<PasswordHash>,
    needs_certificate: bool,
}

/// Decides who has all rights, by the Redis ports' credentials and the users.
pub(crate) struct PortAuth {
    credentials: Mutex<Credentials>,
    acl: Arc<Acl>,
}

impl PortAuth {
    pub(in crate::node) fn new(acl: &Arc<Acl>) -> Self {
        Self { credentials: Mutex::default(), acl: Arc::clone(acl) }
    }

    /// Records a Redis port's credentials, even while another process is serving its address.
    pub(crate) fn add_port_credentials(
        &self,
        password: Option<PasswordHash>,
        needs_certificate: bool,
    ) {
        let mut credentials = self.credentials.lock();
        credentials.password = password.or(credentials.password);
        credentials.needs_certificate |= needs_certificate;
    }

    /// Returns `true` if a Redis port is configured with a password.
    pub(crate) fn has_password(&self) -> bool {
        self.credentials.lock().password.is_some()
    }

    /// Returns `true` if a Redis port asks for a password or for a certificate.
    pub(crate) fn has_credentials(&self) -> bool {
        self.has_password() || self.credentials.lock().needs_certificate
    }

    /// Returns `true` if a client has all rights without a password.
    pub(crate) fn is_open_to_all(&self, has_certificate: bool) -> bool {
        let Some(user) = self.acl.known_user(&DEFAULT) else { return false };
        let credentials = self.credentials.lock();
        (has_certificate || !credentials.needs_certificate)
            && user.accepts(None, credentials.password)
            && user.is_unrestricted()
    }

    /// Returns `true` if this is the password of a user with all rights. An empty name stands for
    /// the default user. Does not ask the leader, because `recover` must work without one.
    pub(crate) fn grants_all_rights(&self, name: &[u8], password: &[u8]) -> bool {
        let name = if name.is_empty() { b"default" } else { name };
        let port = self.credentials.lock().password.filter(|_| name == b"default");
        self.acl.known_user(name).is_some_and(|user| {
            // A user without a password accepts any, which proves nothing.
            !user.is_open(port)
                && user.accepts(Some(PasswordHash::of(password)), port)
                && user.is_unrestricted()
        })
    }
}
