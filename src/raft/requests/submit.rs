//! Submits requests to the writer and waits for the replies.
//!
//! Also has two tasks that report on this node's clients to the replicated state: which clients
//! have ended, and which have received the elements that they popped. Invariant: such a report is
//! retried until it succeeds.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_base::codec;
use quorate_base::ordered::OrdMap;
use quorate_data::command::users::Caller;
use quorate_data::command::{
    BoundCommand, ClusterCommand, Command, Level, Operation, Reply, Request,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::shared::Requests;
use super::writer;
use crate::error::Error;
use crate::session::batch::{ReplyReceiver, Sequence, Submission};
use crate::session::receipts::ReceiptReport;

const RELEASE_BATCH_LEN: usize = 1024;
/// Minimum interval between piggybacking receipts on a pop, so that they are batched.
const PIGGYBACK_INTERVAL: Duration = Duration::from_millis(2);
/// How long a confirmation waits for a pop to piggyback on.
const CONFIRM_DELAY: Duration = Duration::from_millis(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Submits consecutive requests and returns their replies. If a request needs a higher feature
/// level, raises the level first. If that is refused, the request gets an error and is not logged.
pub async fn submit(
    shared: &Requests,
    submissions: &mpsc::Sender<Submission>,
    mut requests: Vec<Request>,
    deadline: Instant,
) -> Result<Vec<Reply>, Error> {
    let needed = requests.iter().map(Request::level).fold(Level::V0_2, Level::max);
    if needed == Level::V0_2 || needed <= shared.replica.state.level() {
        return enqueue(shared, submissions, requests, deadline).await;
    }
    // A lower level may be available although a higher one is not.
    let mut refusals = OrdMap::new();
    let levels: BTreeSet<_> = requests.iter().map(Request::level).collect();
    for level in levels.into_iter().rev() {
        let pending = &shared.replica.state.pending;
        let required = shared.require_level(level, deadline).boxed().await;
        let record = |_: &Error| pending.record_failed(pending.next_number(), &requests);
        let Err(refusal) = required.inspect_err(record)? else { break };
        refusals.insert(level, refusal);
    }
    let refused: Vec<_> = requests.iter().map(|it| refusals.get(&it.level())).collect();
    remove_requests(&mut requests, |it| refusals.contains_key(&it.level()));
    let mut replies = Vec::new().into_iter();
    if !requests.is_empty() {
        replies = enqueue(shared, submissions, requests, deadline).await?.into_iter();
    }
    let all = refused.into_iter().map(|it| it.cloned().map(Reply::from).or_else(|| replies.next()));
    all.collect::<Option<_>>().ok_or(Error::Unknown)
}

/// Removes requests and shortens their ACL guards, which would otherwise cover the next caller.
fn remove_requests(requests: &mut Vec<Request>, is_removed: impl Fn(&Request) -> bool) {
    let mut rest = &mut requests[..];
    while let [first, others @ ..] = rest {
        if let Request::One(operation) = first
            && let Command::Cluster(ClusterCommand::Guard { count, .. }) = &mut operation.command
        {
            let guarded = others.iter().take(usize::try_from(*count).unwrap_or(usize::MAX));
            *count = guarded.filter(|it| !is_removed(it)).count() as u64;
        }
        rest = others;
    }
    requests.retain(|it| !is_removed(it));
}

async fn enqueue(
    shared: &Requests,
    submissions: &mpsc::Sender<Submission>,
    requests: Vec<Request>,
    deadline: Instant,
) -> Result<Vec<Reply>, Error> {
    let (done, replies) = oneshot::channel();
    let bytes = requests.iter().map(codec::size_of).sum();
    if bytes > shared.submission_max {
        return Err(Error::TooLarge { size: bytes, limit: shared.submission_max });
    }
    let pending = &shared.replica.state.pending;
    let number = pending.next_number();
    let slot = match submissions.try_reserve() {
        Ok(slot) => slot,
        Err(_) => {
            let Ok(slot) = timeout_at(deadline, submissions.reserve()).boxed().await else {
                pending.record_failed(number, &requests);
                return Err(Error::TryAgain);
            };
            slot.map_err(|_| Error::Stopped)?
        }
    };
    send(shared, slot, Submission { number, requests, bytes, deadline, sequence: None, done });
    outcome(replies).await
}

fn send(shared: &Requests, slot: mpsc::Permit<'_, Submission>, submission: Submission) {
    let state = &shared.replica.state;
    // The writer enforces the deadline, and must wake before it.
    let may_skip = submission.deadline > Instant::now() + writer::idle_interval(state.is_light());
    state.pending.send(submission, slot, may_skip);
}

/// Like [`submit`], but queues the requests before it returns, so that the order of calls is the
/// order in the log. Returns `None`, without any effect, if that would need a wait.
pub fn try_submit(
    shared: &Requests,
    submissions: &mpsc::Sender<Submission>,
    requests: Vec<Request>,
    deadline: Instant,
    sequence: Option<Sequence>,
) -> Option<impl Future<Output = Result<Vec<Reply>, Error>> + use<>> {
    let level = shared.replica.state.level().max(Level::V0_2);
    let bytes = requests.iter().map(codec::size_of).sum();
    if bytes > shared.submission_max
        || requests.iter().any(|request| request.level() > level)
        || sequence.as_ref().is_some_and(Sequence::is_broken)
    {
        return None;
    }
    let slot = submissions.try_reserve().ok()?;
    let (done, replies) = oneshot::channel();
    let number = shared.replica.state.pending.next_number();
    send(shared, slot, Submission { number, requests, bytes, deadline, sequence, done });
    Some(outcome(replies))
}

async fn outcome(replies: ReplyReceiver) -> Result<Vec<Reply>, Error> {
    // This node has stopped, but the batch may be in the leader's log.
    replies.await.map_err(|_| Error::Unknown)?
}

/// Releases the bound state of ended clients, retrying on errors, until the node is dropped.
pub async fn release_clients(shared: Arc<Requests>, submissions: mpsc::Sender<Submission>) {
    loop {
        let ended = shared.clients.ended(RELEASE_BATCH_LEN).await;
        let requests = ended.iter().map(|client| release(*client)).collect();
        // A release is idempotent, so it is safe to retry, even after the session has ended.
        let deadline = Instant::now() + shared.replica.config.request_timeout;
        match submit(&shared, &submissions, requests, deadline).await {
            Ok(_) => shared.clients.released(&ended),
            Err(Error::Stopped) => return,
            Err(error) => {
                tracing::debug!(%error, clients = ended.len(), "not released yet");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

fn release(client: u64) -> Request {
    Request::One(Operation::new(0, Command::Bound(BoundCommand::Release { client })))
}

/// Submits a blocking command, together with the pending receipts of earlier ones.
pub async fn claim(
    shared: &Requests,
    submissions: &mpsc::Sender<Submission>,
    caller: Option<&Caller>,
    operation: Operation,
) -> Result<Reply, Error> {
    let report = shared.replica.state.pending.receipts.start_report(PIGGYBACK_INTERVAL);
    let mut requests: Vec<_> = report.iter().map(ReceiptReport::request).collect();
    requests.extend(caller.map(|caller| caller.guard(1)));
    requests.push(Request::One(operation));
    let deadline = Instant::now() + shared.replica.config.request_timeout;
    let mut replies = submit(shared, submissions, requests, deadline).await?;
    if let Some(report) = report {
        report.done();
    }
    replies.pop().ok_or(Error::Unknown)
}

/// Submits the receipts that no pop has piggybacked, until the node is dropped.
pub async fn settle_receipts(shared: Arc<Requests>, submissions: mpsc::Sender<Submission>) {
    let receipts = &shared.replica.state.pending.receipts;
    loop {
        // Delay only confirmations: other clients may be waiting for abandoned elements.
        if !receipts.changed().await {
            tokio::time::sleep(CONFIRM_DELAY).await;
        }
        while let Some(report) = receipts.start_report(Duration::ZERO) {
            let requests = vec![report.request()];
            let deadline = Instant::now() + shared.replica.config.request_timeout;
            match submit(&shared, &submissions, requests, deadline).await {
                Ok(_) => report.done(),
                Err(Error::Stopped) => return,
                Err(error) => {
                    tracing::debug!(%error, "what clients took is not settled yet");
                    // Dropping the report requeues its receipts.
                    drop(report);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}
