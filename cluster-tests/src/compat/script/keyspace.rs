//! Runs scripts on the bare keyspace: no connection, no log, a clock that the script moves.
//!
//! Time advances only during `until`. Steps that need a connection are skipped, and replies are
//! compared in their RESP2 form.

use std::time::Duration;

use bytes::Bytes;
use quorate::time::Timestamp;
use quorate_base::codec::double;
use quorate_data::command::{self, Command, Operation, Request};
use quorate_data::keyspace::{Keyspace, Limits};

use super::{Captures, Repeat, Script, Step, run};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::reply::Reply;

/// Simulated time between two attempts of `until`.
const TICK: Duration = Duration::from_millis(50);
const UNTIL_ATTEMPTS: usize = 1000;

/// Runs `script` on an empty keyspace and returns the number of exchanges.
///
/// # Errors
/// On the first mismatch, with its location, request, and expected and actual reply.
pub fn run_on_keyspace(script: &Script) -> Outcome<usize> {
    let mut runner = KeyspaceRunner {
        keyspace: Keyspace::new(Limits::default()),
        // Must be later than the timestamps that scripts treat as past.
        now: Timestamp::from_millis(1_700_000_000_000),
        captures: Captures::new(),
    };
    let steps = script.steps.iter().filter(|step| !step.needs_connection);
    let mut exchanges = 0;
    for step in steps {
        let location = format!("{}.txt:{}: {}", script.name, step.line, run::truncate(&step.text));
        runner.step(step).map_err(|failure| failure.during(location))?;
        exchanges += 1;
    }
    Ok(exchanges)
}

struct KeyspaceRunner {
    keyspace: Keyspace,
    now: Timestamp,
    captures: Captures,
}

impl KeyspaceRunner {
    fn step(&mut self, step: &Step) -> Outcome {
        match &step.repeat {
            Repeat::Once => self.run_once(step, None),
            Repeat::Each(range) => {
                for number in range.clone() {
                    let result = self.run_once(step, Some(number));
                    result.map_err(|failure| failure.during(format!("i = {number}")))?;
                }
                Ok(())
            }
            Repeat::Until => {
                for _ in 0..UNTIL_ATTEMPTS {
                    if self.run_once(step, None).is_ok() {
                        return Ok(());
                    }
                    self.tick();
                }
                self.run_once(step, None)
            }
            Repeat::Scan => {
                let mut words = run::expand(step, &self.captures, None)?;
                let mut pages = run::ScanPages::new(&words);
                loop {
                    let reply = self.execute(&words);
                    match pages.add(&reply)? {
                        Some(cursor) => pages.set_cursor(&mut words, cursor),
                        None => return pages.check(step, &mut self.captures),
                    }
                }
            }
        }
    }

    /// Advances the keyspace's clock, as the leader's tick does.
    fn tick(&mut self) {
        self.now = self.now.saturating_add(TICK);
        let noop = Request::Transaction { watched: Vec::new(), operations: Vec::new() };
        self.keyspace.apply_request(self.now, &noop);
    }

    fn run_once(&mut self, step: &Step, number: Option<u64>) -> Outcome {
        let words = run::expand(step, &self.captures, number)?;
        let reply = self.execute(&words);
        run::check_reply(step, &reply, &mut self.captures)
    }

    fn execute(&mut self, words: &[Vec<u8>]) -> Reply {
        let words: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let command = match Command::parse(&words) {
            Ok(command) => command,
            Err(error) => return Reply::Error(error.to_string().into_bytes()),
        };
        let is_write = command.is_write();
        let operation = Operation::new(0, command);
        to_resp2(&if is_write {
            self.keyspace.apply_request(self.now, &Request::One(operation))
        } else {
            self.keyspace.read(self.now, &operation)
        })
    }
}

fn to_resp2(reply: &command::Reply) -> Reply {
    let list = |items: &[command::Reply]| Reply::Array(items.iter().map(to_resp2).collect());
    match reply {
        command::Reply::Ok => Reply::Simple(b"OK".to_vec()),
        command::Reply::Status(text) => Reply::Simple(text.as_bytes().to_vec()),
        command::Reply::Nil => Reply::NilBulk,
        command::Reply::NilArray => Reply::NilArray,
        command::Reply::Integer(n) => Reply::Integer(*n),
        command::Reply::Bulk(bytes) => Reply::Bulk(bytes.to_vec()),
        command::Reply::Text(text) => Reply::Simple(text.as_bytes().to_vec()),
        command::Reply::Boolean(value) => Reply::Integer(i64::from(*value)),
        command::Reply::Published(_, reply) => to_resp2(reply),
        command::Reply::Double(number) => Reply::Bulk(double::text(*number).into_bytes()),
        command::Reply::Coordinate(degrees) => {
            Reply::Bulk(double::coordinate(*degrees).into_bytes())
        }
        command::Reply::Array(items)
        | command::Reply::Set(items)
        | command::Reply::Map(items)
        | command::Reply::Pairs(items) => list(items),
        command::Reply::Keyed(items) => list(&command::Reply::in_pairs(items.clone())),
        command::Reply::Error(error) => Reply::Error(error.to_string().into_bytes()),
        command::Reply::Blocked(_) => {
            Reply::Error(Failure::new("it waits, though nobody can").to_string().into_bytes())
        }
    }
}
