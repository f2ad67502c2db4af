//! Dispatches logged commands to the module of their data type.
//!
//! `read.rs` does the same for reads. Invariant: a command's error is its reply.

use super::Effects;
use super::eviction::access_stats::is_access;
use super::records::access::{ReadContext, Reader, Writer};
use crate::command::{Command, Reply};

impl Writer<'_> {
    pub(super) fn command(&mut self, command: &Command, effects: &mut Effects) -> Reply {
        if !command.is_write() {
            let context = ReadContext {
                is_access: is_access(command),
                is_logged: true,
                ..ReadContext::default()
            };
            let reply = Reader { context: Some(&context), ..self.reader() }.command(command);
            self.keyspace.notifications.stats += context.stats.get();
            return reply;
        }
        if let Err(error) = self.check_command(command) {
            return error.into();
        }
        Reply::from_result(match command {
            Command::String(command) => self.string(command),
            Command::Counter(command) => self.counter(command),
            Command::Key(command) => self.key(command),
            Command::Expire(command) => self.expire(command),
            Command::Database(command) => self.database(command),
            Command::Inspect(command) => self.reader().inspect(command),
            Command::Set(command) => self.set(command),
            Command::Hash(command) => self.hash(command),
            Command::List(command) => self.list(command, &mut effects.served),
            Command::Bound(command) => self.bound(command, effects),
            Command::SortedSet(command) => self.sorted_set(command),
            Command::Script(command) => Ok(self.script(command, effects)),
            Command::Bits(command) => self.bits(command),
            Command::Sort(command) => self.sort(command),
            Command::Stream(command) => self.stream(command),
            Command::Cluster(command) => self.keyspace.cluster(command),
            Command::Publish(command) => Ok(self.keyspace.publish(command)),
            Command::Claim(command) => self.keyspace.claim(self.session, command),
            Command::Bridge(_) => Err(crate::command::Error::Syntax),
        })
    }
}
