//! The Redis port's interface to the cluster's ACL users; a trait, so that tests can mock it.
//!
//! See `login.rs` for per-connection state. A request that names a caller runs only if that user
//! has not changed since the permission check.

use futures_util::future::BoxFuture;
use quorate_cluster::{KnownUsers, Receipt};
use quorate_data::command::users::{Caller, PasswordHash, UsersFile};
use quorate_data::command::{Operation, Reply, Request};
use tokio::sync::watch;

use crate::node::{self, Interrupt, Node};

/// The user-related methods of [`Node`] that the port needs.
pub(super) trait Accounts {
    fn add_port_credentials(&self, _password: Option<PasswordHash>, _needs_certificate: bool) {}

    fn users(&self) -> watch::Receiver<KnownUsers>;

    fn await_users(&self) -> BoxFuture<'_, Result<(), node::Error>>;

    fn confirm_users(&self) -> BoxFuture<'_, Result<(), node::Error>>;

    fn spread_users(&self) -> BoxFuture<'_, ()>;

    fn reread_users(&self) -> BoxFuture<'_, Result<Option<UsersFile>, String>>;

    fn execute_for(
        &self,
        caller: Option<Caller>,
        requests: Vec<Request>,
    ) -> BoxFuture<'_, Vec<Result<Reply, node::Error>>>;

    fn wait_for(
        &self,
        caller: Option<Caller>,
        operation: Operation,
        interrupt: BoxFuture<'static, Interrupt>,
    ) -> BoxFuture<'_, Result<(Reply, Option<Receipt>), node::Error>>;
}

impl Accounts for Node {
    fn add_port_credentials(&self, password: Option<PasswordHash>, needs_certificate: bool) {
        self.port_auth().add_port_credentials(password, needs_certificate);
    }

    fn users(&self) -> watch::Receiver<KnownUsers> {
        self.acl().subscribe()
    }

    fn await_users(&self) -> BoxFuture<'_, Result<(), node::Error>> {
        Box::pin(async move { self.acl().await_users(self.consensus().deadline()).await })
    }

    fn confirm_users(&self) -> BoxFuture<'_, Result<(), node::Error>> {
        Box::pin(self.acl().confirm_users())
    }

    fn spread_users(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.acl().propagate_users())
    }

    fn reread_users(&self) -> BoxFuture<'_, Result<Option<UsersFile>, String>> {
        Box::pin(self.acl().reread_users())
    }

    fn execute_for(
        &self,
        caller: Option<Caller>,
        requests: Vec<Request>,
    ) -> BoxFuture<'_, Vec<Result<Reply, node::Error>>> {
        Box::pin(async move { self.execute_for(caller.as_ref(), requests).await })
    }

    fn wait_for(
        &self,
        caller: Option<Caller>,
        operation: Operation,
        interrupt: BoxFuture<'static, Interrupt>,
    ) -> BoxFuture<'_, Result<(Reply, Option<Receipt>), node::Error>> {
        Box::pin(self.wait_for(caller, operation, interrupt))
    }
}
