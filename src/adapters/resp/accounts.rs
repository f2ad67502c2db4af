//! The Redis port's interface to the cluster's ACL users; a trait, so that tests can mock it.
//!
//! See `login.rs` for per-connection state. A request that names a caller runs only if that user
//! has not changed since the permission check.

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::command::users::{Caller, PasswordHash, UsersFile};
use crate::command::{Operation, Reply, Request};
use crate::consensus::{KnownUsers, Receipt};
use crate::node::{self, Interrupt, Node};

/// The user-related methods of [`Node`] that the port needs.
#[async_trait]
pub(super) trait Accounts {
    fn add_port_lock(&self, _password: Option<PasswordHash>, _needs_certificate: bool) {}

    fn users(&self) -> watch::Receiver<KnownUsers>;

    async fn await_users(&self) -> Result<(), node::Error>;

    async fn confirm_users(&self) -> Result<(), node::Error>;

    async fn spread_users(&self);

    async fn reread_users(&self) -> Result<Option<UsersFile>, String>;

    async fn execute_for(
        &self,
        caller: Option<Caller>,
        requests: Vec<Request>,
    ) -> Vec<Result<Reply, node::Error>>;

    async fn wait_for(
        &self,
        caller: Option<Caller>,
        operation: Operation,
        interrupt: BoxFuture<'static, Interrupt>,
    ) -> Result<(Reply, Option<Receipt>), node::Error>;
}

#[async_trait]
impl Accounts for Node {
    fn add_port_lock(&self, password: Option<PasswordHash>, needs_certificate: bool) {
        self.add_port_lock(password, needs_certificate);
    }

    fn users(&self) -> watch::Receiver<KnownUsers> {
        self.users()
    }

    async fn await_users(&self) -> Result<(), node::Error> {
        self.await_users(self.consensus().deadline()).await
    }

    async fn confirm_users(&self) -> Result<(), node::Error> {
        self.confirm_users().await
    }

    async fn spread_users(&self) {
        self.propagate_users().await;
    }

    async fn reread_users(&self) -> Result<Option<UsersFile>, String> {
        self.reread_users().await
    }

    async fn execute_for(
        &self,
        caller: Option<Caller>,
        requests: Vec<Request>,
    ) -> Vec<Result<Reply, node::Error>> {
        self.execute_for(caller.as_ref(), requests).await
    }

    async fn wait_for(
        &self,
        caller: Option<Caller>,
        operation: Operation,
        interrupt: BoxFuture<'static, Interrupt>,
    ) -> Result<(Reply, Option<Receipt>), node::Error> {
        self.wait_for(caller, operation, interrupt).await
    }
}
