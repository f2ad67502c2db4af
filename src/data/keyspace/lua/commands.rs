//! Applies the script commands to the replicated state.
//!
//! Replays, without Lua, the writes that the leader recorded in `speculative_run.rs`. Invariant:
//! they are applied only if the state is exactly the one that the script ran on.

use super::store::ScriptStore;
use crate::command::script::{Ran, ScriptName, Write};
use crate::command::{Error, Reply, ScriptCommand};
use crate::keyspace::Effects;
use crate::keyspace::cost::quota::Allowance;
use crate::keyspace::records::access::{Reader, Writer};

impl Reader<'_> {
    pub(crate) fn script(&self, command: &ScriptCommand) -> Result<Reply, Error> {
        if let ScriptCommand::Function(command) = command {
            return Ok(self.keyspace.libraries.read(command));
        }
        let ScriptCommand::Exists { names } = command else {
            unreachable!("a write does not reach the reader")
        };
        let exists = |name: &Option<ScriptName>| {
            Reply::flag(name.is_some_and(|name| self.keyspace.scripts.get(name).is_some()))
        };
        Ok(Reply::Array(names.iter().map(exists).collect()))
    }
}

impl Writer<'_> {
    pub(crate) fn script(&mut self, command: &ScriptCommand, effects: &mut Effects) -> Reply {
        match command {
            ScriptCommand::Ran(ran) => self.replay(ran, effects),
            ScriptCommand::Loaded { body } => {
                self.keyspace.scripts.load(body.clone());
                Reply::Bulk(ScriptName::of(body).to_string().into())
            }
            ScriptCommand::Flush => {
                self.keyspace.scripts = ScriptStore::default();
                Reply::Ok
            }
            ScriptCommand::Exists { .. } => self.reader().command(&command.clone().into()),
            ScriptCommand::Function(command) if !command.needs_lua() => {
                self.keyspace.function(command, effects)
            }
            ScriptCommand::Run(_)
            | ScriptCommand::Load { .. }
            | ScriptCommand::Function(_)
            | ScriptCommand::Subscribers(_) => {
                let Some(mut runner) = effects.speculative_run.take() else {
                    // The script reached the log without a leader having run it.
                    return Error::text("TRYAGAIN the script was not run; it had no effect").into();
                };
                let reply = runner.run(self, command, effects);
                effects.speculative_run = Some(runner);
                reply
            }
        }
    }

    fn replay(&mut self, ran: &Ran, effects: &mut Effects) -> Reply {
        let Some(revision) = ran.revision else { return ran.reply.clone() };
        if revision != self.keyspace.revision {
            return Error::text("TRYAGAIN the script ran on another state; it had no effect")
                .into();
        }
        for write in &ran.writes {
            // Reads are not logged but advanced the revision, which seeds random commands.
            self.keyspace.revision = revision.saturating_add(write.after);
            self.replay_write(write, effects);
        }
        self.keyspace.revision = revision.saturating_add(ran.calls);
        if let Some(body) = &ran.kept {
            self.keyspace.scripts.keep(body.clone());
        }
        ran.reply.clone()
    }

    fn replay_write(&mut self, write: &Write, effects: &mut Effects) {
        // The reply is discarded, so exclude it from the entry's element limit.
        let elements = std::mem::take(&mut self.keyspace.reply_elements);
        self.keyspace.with_allowance(Allowance::Unlimited, |state| {
            state.operation(self.session, None, &write.operation(), effects)
        });
        self.keyspace.reply_elements = elements;
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::time::Timestamp;

    use crate::command::script::{Ran, Write, Written};
    use crate::command::{Command, Operation, Reply, Request, ScriptCommand};
    use crate::keyspace::{Keyspace, Limits, Restore};

    fn command(request: &str) -> Command {
        let words: Vec<_> = request.split(' ').map(|word| word.to_owned().into()).collect();
        Command::parse(&words).unwrap()
    }

    fn apply(keyspace: &mut Keyspace, command: Command) -> Reply {
        let request = Request::One(Operation::new(0, command));
        keyspace.apply_request(Timestamp::from_millis(1), &request)
    }

    /// Returns the effects of a script that started at `revision`, read twice and then wrote.
    fn script_effects(revision: u64) -> Command {
        let command = Written(command("INCR n"));
        let write = Write { after: 2, database: 0, binding: Default::default(), command };
        let kept = Some("return 1".into());
        let reply = Reply::Integer(7);
        let ran = Ran { revision: Some(revision), writes: vec![write], calls: 3, kept, reply };
        Command::Script(ScriptCommand::Ran(Box::new(ran)))
    }

    #[test]
    fn script_replays_only_on_the_state_it_ran_on() {
        let mut keyspace = Keyspace::new(Limits::default());
        apply(&mut keyspace, command("SET k v"));
        for revision in [1, 3, 9] {
            let Reply::Error(error) = apply(&mut keyspace.fork(), script_effects(revision)) else {
                panic!("it ran at {revision}");
            };
            assert!(error.to_string().starts_with("TRYAGAIN "), "{error}");
        }
        assert_eq!(apply(&mut keyspace, script_effects(2)), Reply::Integer(7));
        assert_eq!(keyspace.revision(), 5, "reads count too: what is drawn at random follows it");
        assert_eq!(apply(&mut keyspace, command("INCR n")), Reply::Integer(2));
    }

    #[test]
    fn snapshot_includes_stored_scripts() {
        let mut keyspace = Keyspace::new(Limits::default());
        apply(&mut keyspace, script_effects(1));
        apply(&mut keyspace, ScriptCommand::Loaded { body: "return 2".into() }.into());
        let mut restore = Restore::new(Limits::default());
        keyspace.snapshot().chunks().for_each(|chunk| restore.feed(&chunk).unwrap());
        let restored = restore.finish().unwrap();
        assert_eq!(restored.scripts.loaded().count(), 1);
        let exists = command("SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        let reply = restored.read(Timestamp::ZERO, &Operation::new(0, exists));
        assert_eq!(reply, Reply::Array(vec![Reply::Integer(1)]));
        assert_eq!(restored.snapshot().digest(), keyspace.snapshot().digest());
    }
}
