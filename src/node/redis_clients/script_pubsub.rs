//! Lets a Lua script call `PUBSUB`, for example to count the subscribers of a channel.
//!
//! A script runs on the leader, which does not know the subscribers of other nodes. So the leader
//! returns the script's questions, and the caller's node asks all nodes and submits the script
//! again with the answers. `command/subscribers.rs` describes the exchange; only the script's
//! caller waits for it.
//!
//! A script has up to 8 runs. It takes effect only once, and only `redis.log` shows the other runs.
//! The word `pubsub` must appear in its code or be one of its arguments. A subscription is sure to
//! be counted if it lasts for the whole call. If a node does not answer, a count can be too low,
//! but the script fails with `TRYAGAIN` rather than see a false 0.
//!
//! Invariants: answers are gathered after the request arrives, and a count of zero is reported only
//! if every node replied.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ordered::OrdSet;
use quorate_cluster::Consensus;
use quorate_data::command::script::{Run, ScriptName};
use quorate_data::command::subscribers::{BYTES_MAX, Question, SubscribersCommand, is_mentioned};
use quorate_data::command::{self, Command, Operation, Reply, Request, ScriptCommand};
use quorate_net::pubsub::{Kind, PubSub};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use crate::node::calls::queries::Query;
use crate::node::lifetime::life_watch::LifeWatch;
use crate::node::{Error, Node};

/// Maximum runs of one request. Each run can raise queries that depend on earlier answers.
const RUNS_MAX: usize = 8;
const RETRY_DELAY: Duration = Duration::from_millis(50);

fn scripts(request: &Request) -> impl Iterator<Item = &ScriptCommand> {
    request.as_slice().iter().filter_map(|operation| {
        if let Command::Script(command) = &operation.command { Some(command) } else { None }
    })
}

const fn kind(is_sharded: bool) -> Kind {
    if is_sharded { Kind::Sharded } else { Kind::Channel }
}

/// Returns the source of a script if the request carries it.
fn source(run: &Run) -> Option<&Bytes> {
    run.body.as_ref().filter(|_| run.function().is_none())
}

/// Returns `true` if any of these stored scripts or functions is unknown or mentions `PUBSUB`.
/// Each is given by the `name` and `body` of its [`Run`].
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct MayCallPubSub(OrdSet<(ScriptName, Option<Bytes>)>);

impl Query for MayCallPubSub {
    type Answer = bool;

    async fn run(&self, node: &Node, _deadline: Instant) -> Result<bool, Error> {
        Ok(self.0.iter().cloned().any(|(name, body)| {
            let run = Run {
                name,
                body,
                keys: Default::default(),
                arguments: Default::default(),
                is_read_only: false,
                bindings: Default::default(),
            };
            node.consensus().with_state(|state| state.may_ask_pubsub(&run))
        }))
    }
}

/// The state kept between the runs of a request that may call `PUBSUB`.
#[derive(Debug, Default)]
pub(in crate::node) struct PubSubExchange {
    in_flight: Option<Request>,
    answers: Vec<(Question, Reply)>,
    runs: usize,
    /// The deadline for all runs together. The caller's deadline is extended after each run.
    deadline: Option<Instant>,
    /// Whether the gateway has said that no stored code of these requests mentions `PUBSUB`.
    is_stored_code_plain: bool,
}

impl PubSubExchange {
    /// On a light node, asks the gateway about the stored code that a pipeline runs. Otherwise each
    /// such request would need a log entry of its own.
    pub(in crate::node) async fn look_up_scripts(
        &mut self,
        node: &Node,
        requests: &[Request],
        deadline: Instant,
    ) {
        if requests.len() < 2 || !node.consensus().is_light() {
            return;
        }
        let mut stored = OrdSet::new();
        for command in requests.iter().flat_map(scripts) {
            if let ScriptCommand::Run(run) = command
                && source(run).is_none()
            {
                stored.insert((run.name, run.body.clone()));
            }
        }
        self.is_stored_code_plain = stored.is_empty()
            || Box::pin(node.query_by(&MayCallPubSub(stored), deadline)).await == Ok(false);
    }

    /// Truncates `requests` to the next batch and returns the rest. A request that may call
    /// `PUBSUB` forms its own batch, between `Begin` and `End` markers.
    pub(in crate::node) fn split_off(
        &mut self,
        consensus: &Consensus,
        requests: &mut Vec<Request>,
        batch_len: fn(&Consensus, &[Request]) -> usize,
    ) -> Vec<Request> {
        let plain_len = if self.runs > 0 {
            0
        } else {
            count_before_pubsub(consensus, requests, self.is_stored_code_plain)
        };
        if plain_len > 0 {
            return requests.split_off(batch_len(consensus, &requests[..plain_len]));
        }
        let rest = requests.split_off(1);
        let marker = |marker: SubscribersCommand| Request::One(Operation::new(0, marker.into()));
        self.in_flight = requests.first().cloned();
        requests.insert(0, marker(SubscribersCommand::Begin(self.answers.clone())));
        requests.push(marker(SubscribersCommand::End));
        rest
    }

    /// Returns `true` if the last batch was a request between markers.
    pub(in crate::node) const fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Strips the markers' replies. If the leader returned queries, answers them and requeues the
    /// request at the front of `rest`.
    pub(in crate::node) async fn finish_run(
        &mut self,
        pubsub: &PubSub,
        life: &LifeWatch,
        rest: &mut Vec<Request>,
        replies: &mut Vec<Result<Reply, Error>>,
        deadline: Instant,
    ) {
        let _end = replies.pop();
        let mut reply = replies.pop();
        let begin = replies.pop();
        if let Some(Ok(Reply::Bulk(questions))) = begin {
            let Err(reason) = self.gather_answers(pubsub, life, &questions, deadline).await else {
                rest.splice(..0, self.in_flight.take());
                return;
            };
            let text = format!("{reason}; the script had no effect");
            reply = Some(Ok(command::Error::Text(text.into()).into()));
        }
        replies.extend(reply);
        *self = Self::default();
    }

    async fn gather_answers(
        &mut self,
        pubsub: &PubSub,
        life: &LifeWatch,
        questions: &[u8],
        deadline: Instant,
    ) -> Result<(), String> {
        self.runs = self.runs.saturating_add(1);
        if self.runs >= RUNS_MAX {
            return Err(format!(
                "ERR the script has new questions for PUBSUB in each of {RUNS_MAX} runs"
            ));
        }
        let questions: Vec<Question> =
            codec::decode(questions).map_err(|error| format!("ERR {error}"))?;
        let deadline = *self.deadline.get_or_insert(deadline);
        let gathered = timeout_at(deadline, query_subscribers(pubsub, life, &questions)).await;
        let timed_out = "TRYAGAIN a node did not answer the script's PUBSUB in time";
        self.answers.extend(gathered.map_err(|_| timed_out.to_owned())?);
        let size = codec::size_of(&self.answers);
        if size > BYTES_MAX {
            return Err(format!(
                "ERR PUBSUB gives the script {size} bytes, which exceeds the limit of {BYTES_MAX} bytes"
            ));
        }
        Ok(())
    }
}

/// Returns the number of requests before the first that may call `PUBSUB`.
pub(in crate::node) fn count_before_pubsub(
    consensus: &Consensus,
    requests: &[Request],
    is_stored_code_plain: bool,
) -> usize {
    // The code of a function loaded earlier in this batch is not in the local state yet.
    let mut is_after_load = false;
    let mut may_query = |command: &ScriptCommand| {
        is_after_load |= matches!(command, ScriptCommand::Function(it) if it.needs_lua());
        let ScriptCommand::Run(run) = command else { return false };
        let is_unknown = is_after_load && run.function().is_some();
        let Some(_copy) = consensus.hold_copy() else {
            let mut words = run.keys.iter().chain(&run.arguments);
            let may_query = source(run).map_or(!is_stored_code_plain, |it| is_mentioned(it))
                || words.any(|word| word.eq_ignore_ascii_case(b"pubsub"));
            return is_unknown || may_query;
        };
        is_unknown || consensus.with_state(|state| state.may_ask_pubsub(run))
    };
    let first = requests.iter().position(|request| scripts(request).any(&mut may_query));
    first.unwrap_or(requests.len())
}

/// Queries all nodes, retrying until the answers are conclusive.
async fn query_subscribers(
    pubsub: &PubSub,
    life: &LifeWatch,
    questions: &[Question],
) -> Vec<(Question, Reply)> {
    life.ready().await;
    loop {
        if let Some(answers) = try_query_subscribers(pubsub, questions).await {
            return answers;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns `None` if a node did not reply. Non-zero counts are accepted even if incomplete.
async fn try_query_subscribers(
    pubsub: &PubSub,
    questions: &[Question],
) -> Option<Vec<(Question, Reply)>> {
    let mut answers = Vec::new();
    let mut to_count = [Vec::new(), Vec::new()];
    for question in questions {
        let answer = match question {
            Question::Count { is_sharded, channel } => {
                to_count[usize::from(*is_sharded)].push(channel.clone());
                continue;
            }
            Question::Channels { is_sharded, pattern } => {
                let names = pubsub.all_names(kind(*is_sharded), pattern.clone()).await?;
                Reply::Array(names.into_iter().map(Reply::Bulk).collect())
            }
            Question::Patterns => Reply::count(pubsub.all_names(Kind::Pattern, None).await?.len()),
        };
        answers.push((question.clone(), answer));
        // Stop early: the caller rejects oversized answers.
        if codec::size_of(&answers) > BYTES_MAX {
            return Some(answers);
        }
    }
    for (is_sharded, channels) in [false, true].into_iter().zip(to_count) {
        if channels.is_empty() {
            continue;
        }
        let counts = pubsub.listeners(kind(is_sharded), channels.clone()).await;
        for (channel, tally) in channels.into_iter().zip(counts) {
            if tally.count == 0 && !tally.is_whole {
                return None;
            }
            let count = Reply::Integer(tally.count.try_into().unwrap_or(i64::MAX));
            answers.push((Question::Count { is_sharded, channel }, count));
        }
    }
    Some(answers)
}
