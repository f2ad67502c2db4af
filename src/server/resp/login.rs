//! The user of one connection: logging in, checking requests, and following changes of the user.
//!
//! `recheck.rs` retries requests whose user changed while they were in flight. Invariants: while no
//! user changes, an unrestricted user costs one atomic load per command; a connection that loses
//! its user or access to a subscribed channel gets no further messages.

use std::sync::Arc;

use bytes::Bytes;
use quorate_cluster::KnownUsers;
use quorate_data::command::table::{self, Spec};
use quorate_data::command::users::{Caller, DEFAULT, Denial, PasswordHash, User};
use quorate_data::keyspace::Users;
use quorate_net::pubsub::Kind;
use tokio::sync::watch;

use super::connection::Connection;
use super::denials::Context;
use super::driver::{CloseReason, Driver};
use super::server::Shared;
use crate::node::Interrupt;

pub(super) const NO_AUTH: &str = "NOAUTH Authentication required.";
const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const NEEDS_NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?";
const STALE_USERS: &str =
    "TRYAGAIN this node is not in contact with its cluster, so it cannot check the user's rights";

pub(super) struct Login {
    changes: watch::Receiver<KnownUsers>,
    /// Whether the node's copy of the users was up to date when last read.
    is_current: bool,
    pub(super) name: Bytes,
    user: Arc<User>,
    /// The client's credential, kept until the cluster confirms this node's copy of the user.
    unconfirmed: Option<Credential>,
    /// Whether this is an in-process client of the private port, which is exempt from ACLs.
    is_internal: bool,
    /// Whether the connection must end.
    pub(super) is_revoked: bool,
    /// The command on which the client is blocked.
    pub(super) blocked_command: Option<Vec<Bytes>>,
}

#[derive(Clone, Copy)]
struct Credential(Option<PasswordHash>);

impl Login {
    /// Returns the login of a new connection, and whether it is authenticated without a password.
    pub(super) fn new(shared: &Shared) -> (Self, bool) {
        let mut changes = shared.backend.users();
        let known = changes.borrow_and_update().clone();
        let user = Arc::clone(known.users.default_user());
        let is_open = user.accepts(None, shared.port_password(&DEFAULT));
        let login = Self {
            changes,
            is_current: known.is_current,
            name: DEFAULT,
            user,
            unconfirmed: Some(Credential(None)),
            is_internal: false,
            is_revoked: false,
            blocked_command: None,
        };
        (login, is_open)
    }

    pub(super) fn users(&self) -> Arc<Users> {
        Arc::clone(&self.changes.borrow().users)
    }

    /// Returns the identity attached to requests, or `None` for an internal client.
    pub(super) fn caller(&self) -> Option<Caller> {
        (!self.is_internal).then(|| Caller::new(&self.name, &self.user))
    }

    pub(super) fn version(&self) -> u64 {
        self.user.version
    }

    pub(super) fn is_unrestricted(&self) -> bool {
        self.user.is_unrestricted()
    }

    /// Records that the cluster accepted a request of this user. From then on, as in Redis, a
    /// password change does not log the client out. Before that, removing the password of
    /// `default` that the client has used does.
    pub(super) const fn confirm(&mut self) {
        self.unconfirmed = None;
    }
}

impl Shared {
    /// Returns the port's configured password if `name` is the default user.
    pub(super) fn port_password(&self, name: &[u8]) -> Option<PasswordHash> {
        let password = self.password.as_ref().filter(|_| name == b"default");
        password.map(|password| PasswordHash::of(password.reveal()))
    }
}

/// Returns `true` for connection and health commands, which may run with outdated ACL users.
///
/// A node that has not caught up yet answers only these. So does a node that has lost contact with
/// the leader, after 1 s plus `consensus.request_timeout`. Until then it may use the old
/// permissions for pub/sub, `MONITOR`, the commands that it answers by itself, and those that it
/// forwards as a bridge. If it has never seen a user, it keeps serving all of those to `default`.
fn allows_stale_users(spec: &Spec) -> bool {
    match spec.group {
        "connection" | "sentinel" => !spec.has("admin") && spec.name != "client|tracking",
        "transactions" => spec.name != "watch",
        "cluster" => !spec.name.ends_with("keysinslot"),
        "pubsub" => spec.name.ends_with("unsubscribe"),
        _ => {
            matches!(spec.name, "info" | "role" | "time" | "acl|whoami")
                || spec.name.starts_with("command")
        }
    }
}

impl Connection {
    /// Logs the client in. A failure changes nothing.
    pub(super) async fn log_in(&mut self, name: &[u8], password: &[u8]) -> Result<(), String> {
        let password = Some(PasswordHash::of(password));
        let port = self.shared.port_password(name);
        let is_internal = self.shared.is_private && password == port;
        let known = self.login.changes.borrow().clone();
        let is_local = !known.users.is_customized() && (known.is_current || password == port);
        if !is_internal && !is_local {
            self.shared.backend.confirm_users().await.map_err(|error| error.to_string())?;
        }
        self.refresh_user();
        let user = match is_internal {
            true => Some(Arc::new(User::unrestricted())),
            false => self.login.users().get(name).cloned(),
        };
        let Some(user) = user.filter(|user| user.accepts(password, port)) else {
            self.record_denial("auth", self.context(), b"AUTH", name);
            return Err(WRONG_PASSWORD.to_owned());
        };
        let name = Bytes::copy_from_slice(name);
        let login = &mut self.login;
        self.handle.update(|info| info.user = name.clone());
        (login.name, login.user, login.is_internal) = (name, user, is_internal);
        login.unconfirmed = is_local.then_some(Credential(password));
        login.is_current |= is_internal;
        self.is_authenticated = true;
        Ok(())
    }

    /// Handles `AUTH password`, which Redis rejects if no password is required.
    pub(super) async fn log_in_as_default(&mut self, password: &[u8]) -> Result<(), String> {
        if self.shared.password.is_none() {
            self.shared.backend.await_users().await.map_err(|error| error.to_string())?;
            if self.login.users().default_user().is_open(None) {
                return Err(NEEDS_NO_PASSWORD.to_owned());
            }
        }
        self.log_in(b"default", password).await
    }

    /// Applies any change to the user, and stops whatever is no longer permitted.
    ///
    /// The connection closes if its user is removed, if it is subscribed to a channel that it may
    /// no longer use, or if it is a monitor that has lost `MONITOR`. Subscribers and monitors also
    /// close when the node's copy of the users becomes stale.
    ///
    /// A blocked client that loses a permission it needs gets `NOPERM` at once. An element that it
    /// was about to pop goes back to its list, but a `BLMOVE` or `XREADGROUP` that was served at
    /// that moment keeps its effect.
    pub(super) fn refresh_user(&mut self) {
        if self.login.changes.has_changed().unwrap_or(false) {
            let known = self.login.changes.borrow_and_update().clone();
            if !self.login.is_internal {
                self.apply_users(&known);
            }
        }
    }

    fn apply_users(&mut self, known: &KnownUsers) {
        let login = &mut self.login;
        login.is_current = known.is_current;
        // Compare ids, so that a deleted and recreated user does not inherit the login.
        let user = known.users.get(&login.name).filter(|user| user.id == login.user.id);
        login.is_revoked |= user.is_none();
        login.user = user.cloned().unwrap_or_default();
        if let Some(Credential(password)) = login.unconfirmed {
            let port = self.shared.port_password(&login.name);
            self.is_authenticated = login.user.accepts(password, port);
        }
        if self.pubsub.is_active() || self.monitor.is_some() {
            let may_continue = known.is_current && self.is_authenticated && self.may_listen();
            self.login.is_revoked |= !may_continue;
        }
        self.login.is_revoked |= self.tracking.is_some() && !self.is_authenticated;
        self.is_closing |= self.login.is_revoked;
        if self.login.blocked_command.as_ref().is_some_and(|words| !self.may_run(words)) {
            self.handle.unblock(Interrupt::Error);
        }
    }

    fn may_listen(&self) -> bool {
        let may_keep = |kind: Kind| {
            let names = self.pubsub.subscriber.iter().flat_map(|it| it.subscriptions(kind));
            let mut denied =
                names.filter(|it| !self.login.user.may_listen(it, kind == Kind::Pattern));
            denied.next().is_none()
        };
        self.login.is_unrestricted()
            || ((self.monitor.is_none() || self.may_run(&[Bytes::from_static(b"monitor")]))
                && [Kind::Channel, Kind::Pattern, Kind::Sharded].into_iter().all(may_keep))
    }

    pub(super) fn may_run(&self, words: &[Bytes]) -> bool {
        self.is_authenticated && self.denial(words).is_none()
    }

    fn denial(&self, words: &[Bytes]) -> Option<Denial> {
        if self.login.is_unrestricted() {
            return None;
        }
        self.login.user.check(table::row_of(words)?, words).err()
    }

    /// Returns the error reply if the user may not run a newly received request.
    pub(super) fn acl_error(&self, words: &[Bytes]) -> Option<String> {
        if !self.login.is_current && self.needs_current_users(words) {
            return Some(STALE_USERS.to_owned());
        }
        let Some(denial) = self.denial(words) else { return self.bridge_acl_error(words) };
        // As in Redis, the command is queued and fails in `EXEC`.
        if matches!(denial, Denial::Sort(_)) && self.transaction.is_some() {
            return None;
        }
        self.log_denial(&denial, self.context());
        Some(denial.error(&self.login.name))
    }

    /// Returns the error reply if the user may no longer run an admitted request.
    pub(super) fn recheck_acl(&self, words: &[Bytes], is_queued: bool) -> Option<String> {
        if !self.is_authenticated {
            let is_exempt = table::row_of(words).is_some_and(|spec| spec.has("no_auth"));
            return (!is_exempt).then(|| NO_AUTH.to_owned());
        }
        let Some(denial) = self.denial(words) else { return self.bridge_acl_error(words) };
        self.log_denial(&denial, if is_queued { Context::Multi } else { Context::TopLevel });
        let name = &self.login.name;
        Some(if is_queued { denial.error_in_exec(name) } else { denial.error(name) })
    }

    /// Denies scripts to restricted users: Redis would run them with the bridge's permissions.
    fn bridge_acl_error(&self, words: &[Bytes]) -> Option<String> {
        if self.proxy.is_none() || self.login.is_unrestricted() {
            return None;
        }
        let spec = table::row_of(words)?;
        let text = "NOPERM only a user with all rights may run scripts at a node with a bridge";
        (spec.group == "scripting" && !spec.name.contains('|')).then(|| text.to_owned())
    }

    /// Returns `true` if the port must have up-to-date users before it runs the command. For
    /// keyspace commands the node does the waiting, unless they may be forwarded to Redis.
    fn needs_current_users(&self, words: &[Bytes]) -> bool {
        table::row_of(words).is_some_and(|spec| match spec.parse {
            Some(_) => self.proxy.is_some(),
            None => !allows_stale_users(spec),
        })
    }
}

impl Driver {
    /// Returns `true` if a request must wait until the node's copy of the users is current.
    pub(super) fn must_await_users(&self, words: &[Bytes]) -> bool {
        let connection = &self.connection;
        !connection.login.is_current
            && connection.is_authenticated
            && connection.needs_current_users(words)
    }

    /// Waits, up to the request timeout, until the node's copy of the users is current.
    pub(super) async fn await_users(&mut self, words: &[Bytes]) -> Result<(), CloseReason> {
        self.flush().await?;
        // Pub/sub commands wait indefinitely for a node that is starting.
        if table::row_of(words).is_some_and(|it| it.group == "pubsub" && !it.name.contains('|')) {
            self.await_sync().await?;
        }
        // On failure, `admit` refuses the request.
        let _result = self.connection.shared.backend.await_users().await;
        self.refresh_user();
        Ok(())
    }

    pub(super) fn refresh_user(&mut self) {
        self.connection.refresh_user();
        self.wire.set_authenticated(self.connection.is_authenticated);
    }
}
