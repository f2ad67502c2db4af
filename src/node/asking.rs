//! Prepares a request whose scripts may call `PUBSUB`, and asks all nodes for what they want to know.
//!
//! `command/subscribers.rs` describes the exchange. Only the caller of that request waits for the
//! other nodes. Invariants: each answer was gathered after the request came; a script never hears
//! that no subscriber listens while a node has not answered.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::{Error, Node};
use crate::codec;
use crate::command::subscribers::{BYTES_MAX, Question, SubscribersCommand};
use crate::command::{self, Command, Level, Operation, Reply, Request, ScriptCommand};
use crate::pubsub::Kind;

/// How often a request is run at most. Each run can find questions that depend on the answers before.
const RUNS_MAX: usize = 8;
/// How long to wait before nodes that did not answer are asked again.
const PAUSE: Duration = Duration::from_millis(50);

fn scripts(request: &Request) -> impl Iterator<Item = &ScriptCommand> {
    let operations = match request {
        Request::One(operation) => std::slice::from_ref(operation),
        Request::Transaction { operations, .. } => operations.as_slice(),
    };
    operations.iter().filter_map(|operation| {
        if let Command::Script(command) = &operation.command { Some(command) } else { None }
    })
}

const fn kind(is_sharded: bool) -> Kind {
    if is_sharded { Kind::Sharded } else { Kind::Channel }
}

/// The request of one caller that may ask, from run to run.
#[derive(Debug, Default)]
pub(super) struct Asking {
    /// It, while it is being written.
    sent: Option<Request>,
    answers: Vec<(Question, Reply)>,
    runs: usize,
    /// When its time is up. The caller's own deadline moves on with each run.
    deadline: Option<Instant>,
}

impl Asking {
    /// Leaves in `requests` what is written next, and gives the rest. A request that may ask goes alone, between its marks.
    pub(super) fn split_off(
        &mut self,
        node: &Node,
        requests: &mut Vec<Request>,
        fitting: fn(&[Request]) -> usize,
    ) -> Vec<Request> {
        let plain = if self.runs > 0 { 0 } else { node.before_asking(requests) };
        if plain > 0 {
            return requests.split_off(fitting(&requests[..plain]));
        }
        let later = requests.split_off(1);
        let mark = |mark: SubscribersCommand| Request::One(Operation::new(0, mark.into()));
        self.sent = requests.first().cloned();
        requests.insert(0, mark(SubscribersCommand::Begin(self.answers.clone())));
        requests.push(mark(SubscribersCommand::End));
        later
    }

    /// Tells whether the last three replies are those of such a request and its marks.
    pub(super) const fn is_waiting(&self) -> bool {
        self.sent.is_some()
    }

    /// Leaves one of those replies. Or it answers the leader's questions, and puts the request before the `later` ones again.
    pub(super) async fn conclude(
        &mut self,
        node: &Node,
        later: &mut Vec<Request>,
        replies: &mut Vec<Result<Reply, Error>>,
        deadline: Instant,
    ) {
        let (_end, mut reply, begin) = (replies.pop(), replies.pop(), replies.pop());
        if let Some(Ok(Reply::Bulk(questions))) = begin {
            let Err(why) = self.answer(node, &questions, deadline).await else {
                later.splice(..0, self.sent.take());
                return;
            };
            let text = format!("{why}; the script had no effect");
            reply = Some(Ok(command::Error::Text(text.into()).into()));
        }
        replies.extend(reply);
        *self = Self::default();
    }

    async fn answer(
        &mut self,
        node: &Node,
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
        let more = timeout_at(deadline, node.answers_of_all(&questions)).await;
        let late = "TRYAGAIN a node did not answer the script's PUBSUB in time";
        self.answers.extend(more.map_err(|_| late.to_owned())?);
        let size = codec::size_of(&self.answers);
        if size > BYTES_MAX {
            return Err(format!(
                "ERR PUBSUB gives the script {size} bytes, which exceeds the limit of {BYTES_MAX} bytes"
            ));
        }
        Ok(())
    }
}

impl Node {
    /// How many requests come before the first one that may call `PUBSUB`.
    fn before_asking(&self, requests: &[Request]) -> usize {
        // After a load, this node does not know a function's code yet.
        let mut is_after_load = false;
        let mut may_ask = |command: &ScriptCommand| {
            is_after_load |= matches!(command, ScriptCommand::Function(it) if it.needs_lua());
            let ScriptCommand::Run(run) = command else { return false };
            let is_unknown = is_after_load && run.function().is_some();
            self.consensus().with_state(|state| {
                state.level() >= Level::V0_3 && (is_unknown || state.may_ask_pubsub(run))
            })
        };
        let first = requests.iter().position(|request| scripts(request).any(&mut may_ask));
        first.unwrap_or(requests.len())
    }

    /// Asks until the answers can be trusted.
    async fn answers_of_all(&self, questions: &[Question]) -> Vec<(Question, Reply)> {
        self.ready().await;
        loop {
            if let Some(answers) = self.answers_once(questions).await {
                return answers;
            }
            sleep(PAUSE).await;
        }
    }

    /// None if a node has not answered, unless the others show that each channel has a subscriber.
    async fn answers_once(&self, questions: &[Question]) -> Option<Vec<(Question, Reply)>> {
        let (mut answers, mut counted) = (Vec::new(), [Vec::new(), Vec::new()]);
        for question in questions {
            let answer = match question {
                Question::Count { is_sharded, channel } => {
                    counted[usize::from(*is_sharded)].push(channel.clone());
                    continue;
                }
                Question::Channels { is_sharded, pattern } => {
                    let names = self.pubsub().all_names(kind(*is_sharded), pattern.clone()).await?;
                    Reply::Array(names.into_iter().map(Reply::Bulk).collect())
                }
                Question::Patterns => {
                    Reply::count(self.pubsub().all_names(Kind::Pattern, None).await?.len())
                }
            };
            answers.push((question.clone(), answer));
            // The caller refuses so much.
            if codec::size_of(&answers) > BYTES_MAX {
                return Some(answers);
            }
        }
        for (is_sharded, channels) in [false, true].into_iter().zip(counted) {
            if channels.is_empty() {
                continue;
            }
            let counts = self.pubsub().listeners(kind(is_sharded), channels.clone()).await;
            for (channel, reach) in channels.into_iter().zip(counts) {
                if reach.count == 0 && !reach.is_whole {
                    return None;
                }
                let count = Reply::Integer(reach.count.try_into().unwrap_or(i64::MAX));
                answers.push((Question::Count { is_sharded, channel }, count));
            }
        }
        Some(answers)
    }
}
