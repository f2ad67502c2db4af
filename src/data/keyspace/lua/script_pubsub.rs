//! Answers a script's `PUBSUB` calls from data sent by its node, and collects unanswered queries.
//!
//! `command/subscribers.rs` describes the exchange. A script that lacks an answer continues as if
//! there were no subscribers, so that one run collects many queries. Invariant: such a run is
//! rolled back, along with its whole request.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ordered::{OrdMap, OrdSet};

use super::interpreter::Stopped;
use crate::command::function::error_quoting;
use crate::command::script::{Ran, Run};
use crate::command::subscribers::{
    BYTES_MAX, QUESTIONS_MAX, Question, SubscribersCommand, is_mentioned,
};
use crate::command::{Command, Error, Operation, Reply, Request, ScriptCommand};
use crate::keyspace::{Event, Keyspace, Outcome};

const NOT_RUN: Error =
    Error::text("TRYAGAIN PUBSUB in a script was not answered; the script had no effect");

/// The `PUBSUB` answers and open queries of one entry's scripts.
#[derive(Debug, Default)]
pub(crate) struct ScriptPubSub {
    /// `None` outside a `Begin`/`End` pair.
    answers: Option<OrdMap<Question, Reply>>,
    begin_count: usize,
    unanswered: OrdSet<Question>,
    /// The encoded size of `unanswered`.
    bytes: usize,
}

impl ScriptPubSub {
    /// Installs the answers for the next request on `Begin`, and clears them on `End`.
    pub(super) fn apply_marker(&mut self, command: &SubscribersCommand, revision: u64) -> Ran {
        self.answers = match command {
            SubscribersCommand::Begin(answers) => {
                self.begin_count = self.begin_count.saturating_add(1);
                Some(answers.iter().cloned().collect())
            }
            SubscribersCommand::End => None,
        };
        Ran { revision: Some(revision), reply: Reply::Nil, ..Ran::nothing(NOT_RUN) }
    }

    /// Answers a `PUBSUB` subcommand, given its name in the command table.
    pub(super) fn call(&mut self, name: &str, args: &[Bytes]) -> Reply {
        let is_sharded = name.starts_with("pubsub|shard");
        Reply::from_result(match (name, args) {
            ("pubsub|numsub" | "pubsub|shardnumsub", [_, _, channels @ ..]) => {
                let pair = |channel: &Bytes| {
                    let question = Question::Count { is_sharded, channel: channel.clone() };
                    self.answer(question).map(|count| [Reply::Bulk(channel.clone()), count])
                };
                let pairs: Result<Vec<_>, Error> = channels.iter().map(pair).collect();
                pairs.map(|pairs| Reply::Array(pairs.into_flattened()))
            }
            ("pubsub|channels" | "pubsub|shardchannels", [_, _] | [_, _, _]) => {
                self.answer(Question::Channels { is_sharded, pattern: args.get(2).cloned() })
            }
            ("pubsub|channels" | "pubsub|shardchannels", [_, subcommand, ..]) => {
                let before = "unknown subcommand or wrong number of arguments for '";
                Err(error_quoting(before, subcommand, "'. Try PUBSUB HELP."))
            }
            ("pubsub|numpat", _) => self.answer(Question::Patterns),
            _ => Err(Error::text("ERR This Redis command is not allowed from script")),
        })
    }

    fn answer(&mut self, question: Question) -> Result<Reply, Error> {
        let answers = self.answers.as_ref().ok_or(Error::text(
            "ERR PUBSUB in a script needs feature level 3, and the word 'pubsub' in the script's text or as an argument",
        ))?;
        if let Some(answer) = answers.get(&question) {
            return Ok(answer.clone());
        }
        let placeholder = match question {
            Question::Channels { .. } => Reply::Array(Vec::new()),
            Question::Count { .. } | Question::Patterns => Reply::Integer(0),
        };
        if !self.unanswered.contains(&question) {
            let bytes = self.bytes.saturating_add(codec::size_of(&question));
            if bytes > BYTES_MAX
                || answers.len().saturating_add(self.unanswered.len()) >= QUESTIONS_MAX
            {
                return Err(Error::Text(format!(
                    "ERR a script may ask PUBSUB about at most {QUESTIONS_MAX} channels with {BYTES_MAX} bytes"
                ).into()));
            }
            self.bytes = bytes;
            self.unanswered.insert(question);
        }
        Ok(placeholder)
    }

    /// Aborts a script that has unanswered queries, whatever its result.
    pub(super) fn check(&self, result: Result<Ran, Stopped>) -> Result<Ran, Stopped> {
        if self.unanswered.is_empty() {
            return result;
        }
        Err(Stopped { error: NOT_RUN, is_late: result.is_err_and(|stopped| stopped.is_late) })
    }

    /// If a request left queries unanswered, replaces it with an error and puts the queries in the
    /// reply to its `Begin`. `original` holds the requests before their scripts were replaced.
    pub(super) fn withdraw(
        &self,
        original: &[Request],
        outcome: &Outcome,
        rewritten: Arc<[Request]>,
    ) -> Arc<[Request]> {
        if self.unanswered.is_empty() {
            return rewritten;
        }
        let is_begin = |request: &Request| {
            matches!(request, Request::One(Operation { command: Command::Script(command), .. })
                if matches!(command, ScriptCommand::Subscribers(SubscribersCommand::Begin(_))))
        };
        let Event::Replied { replies, .. } = &outcome.event else { return rewritten };
        // A refused `Begin` is not in `begin_count`.
        let mut begins = original
            .iter()
            .zip(&**replies)
            .enumerate()
            .filter(|(_, (request, reply))| is_begin(request) && **reply == Reply::Nil);
        let Some((at, _)) = begins.nth(self.begin_count.saturating_sub(1)) else {
            return rewritten;
        };
        let mut requests = rewritten.to_vec();
        let replies = [Reply::Bulk(codec::encode(&self.unanswered)), NOT_RUN.into()];
        for (request, reply) in requests.iter_mut().skip(at).zip(replies) {
            let ran = ScriptCommand::Ran(Box::new(Ran { reply, ..Ran::nothing(NOT_RUN) }));
            *request = Request::One(Operation::new(0, ran.into()));
        }
        requests.into()
    }
}

impl Keyspace {
    /// Returns `true` if a script might call `PUBSUB`, which is assumed for unknown scripts.
    pub fn may_ask_pubsub(&self, run: &Run) -> bool {
        let is_in_text = match run.function() {
            Some(name) => self.libraries.mentions_pubsub(name),
            None => {
                run.body.as_ref().or_else(|| self.scripts.get(run.name)).map(|it| is_mentioned(it))
            }
        };
        let mut args = run.keys.iter().chain(&run.arguments);
        is_in_text.unwrap_or(true) || args.any(|word| word.eq_ignore_ascii_case(b"pubsub"))
    }
}
