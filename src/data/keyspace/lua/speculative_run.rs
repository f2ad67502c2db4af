//! Runs scripts on the leader, on a fork (a copy-on-write clone) of the state, before their entry
//! is logged.
//!
//! Decides what a script may call, and records its writes so that every node can replay them
//! without Lua. The caller provides an [`Interpreter`]. Invariant: afterwards the fork equals the
//! state of a node that has applied the resulting entry. If a script was stopped, the fork must be
//! discarded.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ids::SessionId;
use quorate_base::time::Timestamp;

use super::interpreter::{Calls, Interpreter, ScriptLimits, SpeculativeRun, Stopped};
use super::script_pubsub::ScriptPubSub;
use crate::command::entry::{Binding, DATABASES};
use crate::command::key::{busy_key, key_before_payload};
use crate::command::reply::Message;
use crate::command::script::{Ran, Run, ScriptName, Write, Written};
use crate::command::script_notes::Trace;
use crate::command::table::{self, Spec};
use crate::command::users::User;
use crate::command::{
    Action, Command, Entry, Error, Level, Operation, PublishCommand, Reply, Request, ScriptCommand,
    SortCommand, made,
};
use crate::keyspace::cost::quota::{self, Allowance};
use crate::keyspace::expiry::deadline::Deadline;
use crate::keyspace::random::Random;
use crate::keyspace::records::access::Writer;
use crate::keyspace::records::value::Value;
use crate::keyspace::{Effects, Event, Keyspace, Outcome, Removed};

/// Maximum size of the calls that `MONITOR` shows of one script.
const TRACE_BYTES_MAX: usize = 64 * 1024;

/// How many bytes of a reply count as one element of effort.
const BYTES_PER_ELEMENT: usize = 16;

/// With `allow-oom`, the state may exceed its limit by 25% or this many bytes, whichever is more.
const OOM_EXCESS_MIN: u64 = 64 * 1024 * 1024;

/// The result of speculatively running an entry's scripts.
#[derive(Debug)]
pub enum Rehearsed {
    /// The requests to log, with each script replaced by its effects.
    Done(Arc<[Request]>),
    /// A script was aborted and replaced by its error. Run these requests again on a fresh fork.
    Again(Arc<[Request]>),
}

impl Keyspace {
    /// Applies an entry and runs its scripts. Returns the interpreter and the requests to log.
    pub fn rehearse(
        &mut self,
        entry: &Entry,
        interpreter: Box<dyn Interpreter>,
        limits: ScriptLimits,
    ) -> (Box<dyn Interpreter>, Rehearsed) {
        let run = SpeculativeRun::new(interpreter, limits);
        let mut effects = Effects { speculative_run: Some(run), ..Effects::default() };
        let outcome = self.apply_with(0, entry, &mut effects);
        // Drop flushed data now, which is cheap while the real state still shares it.
        self.removed = Removed::default();
        let SpeculativeRun { interpreter, mut results, replacements, stopped, pubsub, .. } =
            effects.take_speculative_run();
        if stopped.is_some() {
            // The fork is discarded, so scripts that had effects must run again.
            let has_effect = |ran: &Ran| ran.revision.is_some();
            results.iter_mut().for_each(|ran| drop(ran.take_if(|ran| has_effect(ran))));
        }
        let requests = match &entry.action {
            Action::Batch { requests, .. } => pubsub.withdraw(
                requests,
                &outcome,
                replace_scripts(requests, &outcome, &mut results, self.level),
            ),
            Action::Open { .. }
            | Action::Expire { .. }
            | Action::Tick
            | Action::SetUnixTime { .. }
            | Action::Agree(_)
            | Action::Evict(_) => Arc::default(),
        };
        let is_done = stopped.is_none();
        let rehearsed = if is_done {
            Rehearsed::Done(replace_protected(requests, replacements))
        } else {
            Rehearsed::Again(requests)
        };
        (interpreter, rehearsed)
    }

    /// Like [`Keyspace::apply_request`], but also runs scripts. For tests and tools.
    pub fn run_request(
        &mut self,
        at: Timestamp,
        request: &Request,
        interpreter: Box<dyn Interpreter>,
        limits: ScriptLimits,
    ) -> (Box<dyn Interpreter>, Reply) {
        let before = self.fork();
        let no_op = Request::Transaction { watched: Vec::new(), operations: Vec::new() };
        // Advance the clock and remove expired keys first.
        self.apply_request(at, &no_op);
        let run = SpeculativeRun::new(interpreter, limits);
        let mut effects = Effects { speculative_run: Some(run), ..Effects::default() };
        let reply = self.request_within_limit(None, request, &mut effects);
        let SpeculativeRun { interpreter, stopped, .. } = effects.take_speculative_run();
        match stopped {
            None => (interpreter, reply),
            Some(stopped) => {
                *self = before;
                (interpreter, stopped.error.into())
            }
        }
    }
}

impl Effects {
    fn take_speculative_run(&mut self) -> SpeculativeRun {
        self.speculative_run.take().expect("whoever takes it to run a script puts it back")
    }
}

fn replace_scripts(
    requests: &Arc<[Request]>,
    outcome: &Outcome,
    ran: &mut VecDeque<Option<Ran>>,
    level: Level,
) -> Arc<[Request]> {
    let Event::Replied { replies, .. } = &outcome.event else { return Arc::clone(requests) };
    let mut rewrite = |operation: &Operation| {
        let mut operation = operation.clone();
        if let Command::Script(command) = &mut operation.command
            && command.needs_lua()
            && let Some(ran) = ran.pop_front().flatten()
        {
            let is_load = matches!(command, ScriptCommand::Load { .. }) && level >= Level::V0_3;
            *command = match ran.kept.clone().filter(|_| is_load) {
                Some(body) => ScriptCommand::Loaded { body },
                None => ran.into_logged(),
            };
        }
        operation
    };
    let rewrite_request = |(request, reply): (&Request, &Reply)| match request {
        Request::One(operation) => Request::One(rewrite(operation)),
        // The transaction did not run: a watched key changed, or the state is full.
        Request::Transaction { .. } if !matches!(reply, Reply::Array(_)) => request.clone(),
        Request::Transaction { watched, operations } => {
            let operations = operations.iter().map(&mut rewrite).collect();
            Request::Transaction { watched: watched.clone(), operations }
        }
    };
    requests.iter().zip(&**replies).map(rewrite_request).collect()
}

/// Replaces the operations that `protected.rs` has applied with their recorded effects.
fn replace_protected(
    mut requests: Arc<[Request]>,
    replacements: Vec<(usize, usize, Ran)>,
) -> Arc<[Request]> {
    for (position, index, ran) in replacements {
        let operation = match Arc::make_mut(&mut requests).get_mut(position) {
            Some(Request::One(operation)) => Some(operation),
            Some(Request::Transaction { operations, .. }) => operations.get_mut(index),
            None => None,
        };
        if let Some(operation) = operation {
            operation.command = Command::Script(ran.into_logged());
        }
    }
    requests
}

impl SpeculativeRun {
    fn new(interpreter: Box<dyn Interpreter>, limits: ScriptLimits) -> Self {
        Self {
            interpreter,
            limits,
            results: VecDeque::new(),
            replacements: Vec::new(),
            stopped: None,
            pubsub: ScriptPubSub::default(),
        }
    }

    /// Executes a command that needs Lua and records its result.
    pub(crate) fn run(
        &mut self,
        writer: &mut Writer<'_>,
        command: &ScriptCommand,
        effects: &mut Effects,
    ) -> Reply {
        if let Some(stopped) = &self.stopped {
            // The fork contains the writes of an aborted script, so run nothing more.
            self.results.push_back(stopped.is_late.then(|| Ran::nothing(busy())));
            return Reply::Nil;
        }
        let result = if let ScriptCommand::Run(run) = command {
            self.run_one(writer, run, effects)
        } else if let ScriptCommand::Load { body } = command {
            Ok(self.load(writer, body))
        } else if let ScriptCommand::Function(command) = command {
            self.load_libraries(writer.keyspace, command, effects)
        } else if let ScriptCommand::Subscribers(command) = command {
            Ok(self.pubsub.apply_marker(command, writer.keyspace.revision))
        } else {
            unreachable!("nothing else needs Lua")
        };
        let result = self.pubsub.check(result).unwrap_or_else(|mut stopped| {
            let error = stopped.error.clone();
            stopped.is_late |= self.interpreter.is_late();
            self.stopped = Some(stopped);
            Ran::nothing(error)
        });
        let reply = result.reply.clone();
        self.results.push_back(Some(result));
        reply
    }

    fn load(&mut self, writer: &mut Writer<'_>, body: &Bytes) -> Ran {
        let name = ScriptName::of(body);
        if let Err(error) = self.interpreter.check(name, body) {
            return Ran::nothing(error);
        }
        if writer.keyspace.level >= Level::V0_3 {
            writer.keyspace.scripts.load(body.clone());
        } else {
            writer.keyspace.scripts.keep(body.clone());
        }
        Ran {
            revision: Some(writer.keyspace.revision),
            writes: Vec::new(),
            calls: 0,
            kept: Some(body.clone()),
            reply: Reply::Bulk(name.to_string().into()),
        }
    }

    fn run_one(
        &mut self,
        writer: &mut Writer<'_>,
        run: &Run,
        effects: &mut Effects,
    ) -> Result<Ran, Stopped> {
        let (body, should_keep) = match writer.keyspace.source_of(run) {
            Ok(source) => source,
            Err(error) => return Ok(Ran::nothing(error)),
        };
        if let Err(error) = self.interpreter.check(run.name, &body) {
            return Ok(Ran::nothing(error));
        }
        let revision = writer.keyspace.revision;
        let binding = match writer.owner {
            None => Binding::None,
            Some(owner) if owner.client == 0 => Binding::Node,
            Some(owner) => Binding::Client(owner.client),
        };
        // Each further script of the entry gets less space for its `MONITOR` trace, which leaves
        // most of the entry to the writes.
        let share = (self.limits.bytes_max / 64).checked_div(self.results.len().max(1));
        let mut calls = ScriptCalls {
            trace: run
                .trace_tag()
                .map(|tag| Trace::new(tag, share.unwrap_or(0).min(TRACE_BYTES_MAX))),
            first_allowance: Allowance::Limit,
            allowance: writer.keyspace.allowance_of_script(),
            keyspace: writer.keyspace,
            effects,
            session: writer.session,
            database: writer.database,
            binding,
            bindings: &run.bindings,
            is_read_only: run.is_read_only,
            limits: self.limits,
            revision,
            writes: Vec::new(),
            messages: Vec::new(),
            bytes: 0,
            pubsub: &mut self.pubsub,
        };
        let mut reply = self.interpreter.run(run, &body, &mut calls)?;
        let ScriptCalls { writes, messages, trace, .. } = calls;
        if !messages.is_empty() {
            reply = Reply::Published(messages, Box::new(reply));
        }
        let calls = writer.keyspace.revision.saturating_sub(revision);
        let kept = should_keep.then(|| body.clone());
        if should_keep {
            writer.keyspace.scripts.keep(body);
        }
        let mut ran = Ran { revision: Some(revision), writes, calls, kept, reply };
        if let Some(traced) = trace.map(|trace| trace.attach(&ran.reply))
            && codec::size_of(&(&ran, &traced)) <= self.limits.bytes_max
        {
            ran.reply = traced;
        }
        let size = codec::size_of(&ran);
        if size > self.limits.bytes_max {
            return Err(entry_too_large(size, self.limits.bytes_max));
        }
        self.limits.bytes_max = self.limits.bytes_max.saturating_sub(size);
        Ok(ran)
    }
}

const fn busy() -> Error {
    Error::text("BUSY a script that was sent before this one took too long; this one was not run")
}

pub(super) fn entry_too_large(size: usize, limit: usize) -> Stopped {
    let text = format!(
        "ERR the script wrote and replied {size} bytes, which exceeds the {limit} bytes that are left in its log entry; it had no effect"
    );
    Stopped { error: Error::Text(text.into()), is_late: false }
}

/// Executes and records the calls of one script.
struct ScriptCalls<'a> {
    trace: Option<Trace>,
    /// How far the script's first write may grow the state.
    first_allowance: Allowance,
    /// How far the script may grow the state after its first write.
    allowance: Allowance,
    keyspace: &'a mut Keyspace,
    effects: &'a mut Effects,
    session: Option<SessionId>,
    database: u8,
    binding: Binding,
    bindings: &'a [(Bytes, Binding)],
    is_read_only: bool,
    limits: ScriptLimits,
    /// The revision when the script began.
    revision: u64,
    writes: Vec<Write>,
    messages: Vec<Message>,
    /// The total argument size of the script's writes.
    bytes: usize,
    pubsub: &'a mut ScriptPubSub,
}

impl Calls for ScriptCalls<'_> {
    fn rng_seed(&self) -> u64 {
        // Mix the seed: Lua's generator uses 32 bits, and close seeds give similar first values.
        Random::new(self.revision ^ self.keyspace.now.as_millis().rotate_left(32)).bits()
    }

    fn user(&self) -> Option<Arc<User>> {
        self.effects.guard.user().cloned()
    }

    fn forbid_writes(&mut self) {
        self.is_read_only = true;
    }

    fn allow_oom(&mut self) {
        let usage = self.keyspace.usage();
        let limit = usage.limit.unwrap_or(u64::MAX);
        let ceiling = limit.saturating_add((limit / 4).max(OOM_EXCESS_MIN));
        self.allowance = Allowance::UpTo(ceiling.max(usage.used));
        self.first_allowance = self.allowance;
    }

    fn call(&mut self, args: &[Bytes]) -> Result<Reply, Stopped> {
        let Some(spec) = table::row_of(args) else {
            return Ok(error_reply("ERR Unknown Redis command called from script"));
        };
        if !spec.accepts(args.len()) {
            return Ok(error_reply("ERR Wrong number of args calling Redis command from script"));
        }
        if spec.has("noscript") {
            return Ok(error_reply("ERR This Redis command is not allowed from script"));
        }
        if let Some(error) = self.effects.guard.permission_error(spec, args) {
            return Ok(error.into());
        }
        if let Some(trace) = &mut self.trace {
            trace.record(self.database, args);
        }
        if let ("publish" | "spublish", [_, channel, payload]) = (spec.name, args) {
            let channel = channel.clone();
            let payload = payload.clone();
            let message = Message { is_sharded: spec.name == "spublish", channel, payload };
            return self.publish(message, args);
        }
        if spec.parse.is_none() {
            return Ok(self.call_port_command(spec, args));
        }
        if let Err(error) = Command::check_keys(args, self.limits.key_max) {
            return Ok(error.into());
        }
        let limit = self.keyspace.limits.value_max;
        if let Some(size) = args.iter().map(|word| word.len() as u64).find(|size| *size > limit) {
            return Ok(Error::TooLong { size, limit }.into());
        }
        let exists = |key: Bytes| self.keyspace.live(self.database, &key).is_some();
        let mut command = match spec.parse_request(args) {
            Ok(command) => command,
            Err(_) if key_before_payload(args).is_some_and(exists) => return Ok(busy_key().into()),
            Err(error) => return Ok(error.into()),
        };
        // In a script, Redis sorts a set even where `BY` says not to.
        if let Command::Sort(SortCommand::Give { query }) = &mut command
            && query.by.as_ref().is_some_and(|by| !by.contains(&b'*'))
            && self
                .keyspace
                .live(self.database, &query.key)
                .is_some_and(|record| matches!(record.value, Value::Set(_)))
        {
            (query.by, query.is_alphabetic) = (None, true);
        }
        // Reject before recording the write, or the entry would exceed the cluster's feature level.
        if let Some(error) = self.keyspace.level_error(&command) {
            return Ok(error.into());
        }
        self.execute(command, args)
    }
}

impl ScriptCalls<'_> {
    fn publish(&mut self, message: Message, args: &[Bytes]) -> Result<Reply, Stopped> {
        if self.is_read_only || self.keyspace.level >= Level::V0_3 {
            return self.execute(Command::Publish(PublishCommand::Send(message)), args);
        }
        // Below level 3, the client's node publishes the message once the script takes effect.
        self.messages.push(message);
        self.charge_bytes(args)?;
        Ok(Reply::Integer(0))
    }

    fn execute(&mut self, command: Command, args: &[Bytes]) -> Result<Reply, Stopped> {
        let is_write = command.is_write();
        if is_write && self.is_read_only {
            return Ok(error_reply("ERR Write commands are not allowed from read-only scripts."));
        }
        let binding = if is_write { self.binding_of(&command) } else { Binding::None };
        let operation = Operation { database: self.database, binding, command };
        let effort = || self.keyspace.effort_of_one(self.session.unwrap_or_default(), &operation);
        if self.limits.effort_max.is_some_and(|limit| effort() > limit) {
            return Err(Stopped::interrupted());
        }
        let bytes_left = self.limits.bytes_max.saturating_sub(self.bytes);
        if let Some(steps) = self.keyspace.plan_flush(&operation, bytes_left) {
            self.bytes = self.bytes.saturating_add(codec::size_of(&steps));
            for step in steps {
                let writes = (self.revision, &mut self.writes);
                self.keyspace.record_write(self.session, step, writes, self.effects);
            }
            return Ok(Reply::Ok);
        }
        let after = self.keyspace.revision.saturating_sub(self.revision);
        // A script's read replies are short-lived, so exclude them from the entry's limit.
        let elements = std::mem::take(&mut self.keyspace.reply_elements);
        let allowance = if self.writes.is_empty() { self.first_allowance } else { self.allowance };
        let reply = self.keyspace.with_allowance(allowance, |state| {
            state.operation(self.session, None, &operation, self.effects)
        });
        self.keyspace.reply_elements = elements;
        // A script may decode a long string in one step.
        if self.limits.effort_max.is_some_and(|limit| reply.size() / BYTES_PER_ELEMENT > limit) {
            return Err(Stopped::interrupted());
        }
        if let Some(error) = quota::oom_error(&reply).cloned() {
            // Scripts do not expect an OOM error between writes, so abort and undo them all.
            let stopped = Stopped { error, is_late: false };
            return if self.writes.is_empty() { Ok(reply) } else { Err(stopped) };
        }
        if is_write {
            let Operation { database, binding, command } = operation;
            self.writes.push(Write { after, database, binding, command: Written(command) });
            self.charge_bytes(args)?;
        }
        Ok(reply)
    }

    fn charge_bytes(&mut self, args: &[Bytes]) -> Result<(), Stopped> {
        self.bytes = args.iter().map(Bytes::len).fold(self.bytes, usize::saturating_add);
        let limit = self.limits.bytes_max;
        if self.bytes > limit { Err(entry_too_large(self.bytes, limit)) } else { Ok(()) }
    }

    fn binding_of(&self, command: &Command) -> Binding {
        if self.binding != Binding::None || self.bindings.is_empty() {
            return self.binding;
        }
        let patterns = self.bindings.iter().map(|(pattern, binding)| (&**pattern, *binding));
        made::matching(command, patterns).unwrap_or_default()
    }

    /// Executes the few non-keyspace commands that scripts may call.
    fn call_port_command(&mut self, spec: &Spec, args: &[Bytes]) -> Reply {
        match (spec.name, args) {
            ("ping", [_]) => Reply::Text("PONG".to_owned()),
            ("ping" | "echo", [_, text]) => Reply::Bulk(text.clone()),
            ("select", [_, number]) => self.select(number),
            (name, _) if name.starts_with("pubsub|") => self.pubsub.call(name, args),
            ("time", _) => {
                let clocks = self.keyspace.clocks();
                let millis = clocks.instant(Deadline::Steady(self.keyspace.now)).as_millis();
                let text = |number: u64| Reply::Bulk(number.to_string().into());
                Reply::Array(vec![text(millis / 1_000), text(millis % 1_000 * 1_000)])
            }
            _ => error_reply("ERR This Redis command is not allowed from script"),
        }
    }

    fn select(&mut self, number: &Bytes) -> Reply {
        let number = crate::command::arguments::parse_integer(number);
        match number.map(u8::try_from) {
            None => Error::NotInteger.into(),
            Some(Ok(database)) if database < DATABASES => {
                self.database = database;
                Reply::Ok
            }
            Some(_) => Error::DatabaseOutOfRange.into(),
        }
    }
}

fn error_reply(text: &'static str) -> Reply {
    Error::text(text).into()
}
