//! Executes requests for a connection's user, and repeats them if that user has changed meanwhile.
//!
//! The node rejects requests that were checked against an outdated user (see `keyspace/users.rs`).
//! The port then rechecks the raw requests and resends those still allowed. Invariant: a request is
//! resent only if it certainly had no effect.

use bytes::Bytes;
use quorate_data::command::key::key_before_payload;
use quorate_data::command::users::is_outdated;
use quorate_data::command::{Command, Error, Operation, Reply, Request};

use super::admit::{Route, route};
use super::connection::Connection;
use super::restore;
use super::transaction::{QueuedCommand, Transaction};
use crate::node;

type Replies = Vec<Result<Reply, node::Error>>;

/// Requests with more words than this are freed incrementally.
const LARGE_REQUEST_WORDS: usize = 1024;

/// An unparsed request, and the user version under which it was admitted.
pub(super) struct RawRequest {
    pub(super) words: Vec<Bytes>,
    pub(super) version: u64,
}

impl Connection {
    /// Executes requests that were checked against the current user.
    pub(super) async fn execute_for_user(&mut self, mut requests: Vec<Request>) -> Replies {
        let amendments = self.shared.plan_amendments(&mut requests);
        let mut replies = self.shared.backend.execute_for(self.login.caller(), requests).await;
        if !amendments.is_empty() {
            Box::pin(self.shared.amend(amendments, &mut replies)).await;
        }
        if matches!(replies.first(), Some(Ok(reply)) if !is_outdated(reply)) {
            self.login.confirm();
        }
        if !self.login.is_unrestricted() {
            replies.iter().flatten().for_each(|reply| self.log_script_denial(reply));
        }
        replies
    }

    /// Returns `true` if the request was rejected because the user changed, and applies that
    /// change. Compares versions, because a script can return the same error text.
    pub(super) fn must_retry(&mut self, reply: &Reply) -> bool {
        let version = self.login.version();
        if is_outdated(reply) {
            self.refresh_user();
        }
        self.login.version() != version
    }

    /// Executes a pipeline. `admitted` holds the raw form of each request.
    pub(super) async fn execute_admitted(
        &mut self,
        requests: Vec<Request>,
        admitted: Vec<RawRequest>,
    ) -> Replies {
        // Only the leading reads must wait for the writes of other connections. Later ones run with
        // or after this pipeline's first write, which the log puts in order.
        let leading = requests.iter().take_while(|request| !request.is_write()).count();
        let reads = admitted.iter().take(leading).map(|it| &it.words[..]);
        if let Some(write) = self.shared.pending_writes.before(reads) {
            Box::pin(self.shared.pending_writes.wait_for(write)).await;
        }
        let writes = requests.iter().zip(&admitted).filter(|(request, _)| request.is_write());
        let _pending = self.shared.pending_writes.begin(writes.map(|(_, it)| &it.words[..]));
        let is_checked = admitted.iter().all(|it| it.version == self.login.version());
        let mut replies = if is_checked { self.execute(requests).await } else { Vec::new() };
        let mut done = if is_checked { self.first_retry_index(&replies) } else { 0 };
        while let Some(rest) = admitted.get(done..).filter(|rest| !rest.is_empty()) {
            replies.truncate(done);
            let retried = Box::pin(self.execute_again(rest)).await;
            done = done.saturating_add(self.first_retry_index(&retried));
            replies.extend(retried);
        }
        for RawRequest { words, .. } in admitted {
            if words.len() > LARGE_REQUEST_WORDS {
                self.budget.discard(words).await;
            }
        }
        replies
    }

    /// Returns the index from which all requests must be retried, or `usize::MAX` if none.
    fn first_retry_index(&mut self, replies: &Replies) -> usize {
        let mut all = replies.iter();
        let first = all.position(|reply| matches!(reply, Ok(reply) if self.must_retry(reply)));
        first.unwrap_or(usize::MAX)
    }

    async fn execute_again(&mut self, admitted: &[RawRequest]) -> Replies {
        let mut requests = Vec::new();
        let mut refusals = Vec::new();
        for RawRequest { words, .. } in admitted {
            refusals.push(self.rebuild_operation(words).map(|it| requests.push(Request::One(it))));
        }
        let mut replies = self.execute(requests).await.into_iter();
        let reply = |refusal: Result<(), Error>| match refusal {
            Ok(()) => replies.next().unwrap_or(Err(node::Error::Stopped)),
            Err(error) => Ok(error.into()),
        };
        refusals.into_iter().map(reply).collect()
    }

    fn rebuild_operation(&self, words: &[Bytes]) -> Result<Operation, Error> {
        if let Some(text) = self.recheck_acl(words, false) {
            return Err(Error::Text(text.into()));
        }
        match (Command::parse(words), key_before_payload(words)) {
            (Err(_), Some(key)) => Ok(Operation::new(self.database, restore::probe(key))),
            (parsed, _) => self.binder.operation(self.database, parsed?),
        }
    }

    /// Moves the words of a request into the transaction, if one is open.
    pub(super) fn keep_if_queued(&mut self, mut admitted: RawRequest) -> RawRequest {
        if let Some(transaction) = self.transaction.as_mut().filter(|it| !it.is_refused()) {
            transaction.words.push(std::mem::take(&mut admitted.words));
        }
        admitted
    }

    /// Rechecks a transaction against the user's current permissions.
    pub(super) fn recheck_transaction(&self, transaction: Transaction) -> Transaction {
        let is_exempt = self.is_authenticated && self.login.is_unrestricted();
        let is_allowed = |words: &Vec<Bytes>| self.proxy.is_none() && self.may_run(words);
        if is_exempt || transaction.words.iter().all(is_allowed) {
            return transaction;
        }
        self.requeue(transaction.words)
    }

    /// Rebuilds a transaction, replacing each command that is now denied with an error.
    pub(super) fn requeue(&self, commands: Vec<Vec<Bytes>>) -> Transaction {
        let queued = |words: &Vec<Bytes>| match self
            .recheck_acl(words, true)
            .map_or_else(|| route(words), Err)
        {
            Err(text) => QueuedCommand::Refused(Error::Text(text.into())),
            Ok(Route::Port(row)) => QueuedCommand::Port(row, words.clone()),
            Ok(Route::Keyspace(spec)) => {
                match (spec.parse_request(words), key_before_payload(words)) {
                    (Ok(command), _) => QueuedCommand::Command(command, self.verbatim(words)),
                    (Err(error), Some(key)) => {
                        QueuedCommand::Restore(key, error, self.verbatim(words))
                    }
                    (Err(error), None) => QueuedCommand::Refused(error),
                }
            }
        };
        let mut transaction =
            Transaction::from_parts(commands.iter().map(queued).collect(), commands);
        if !self.may_run(&[Bytes::from_static(b"exec")]) {
            transaction.refuse();
        }
        transaction
    }
}
