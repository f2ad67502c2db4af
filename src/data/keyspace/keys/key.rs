//! Executes the commands of `command/keys/key.rs`.
//!
//! Invariant: a key that is renamed or moved keeps its deadline and its owners.

use bytes::Bytes;

use super::dump;
use crate::command::expire::Expiry;
use crate::command::{Error, KeyCommand, Reply};
use crate::keyspace::What;
use crate::keyspace::records::access::{Reader, Writer};
use crate::rdb;

impl Reader<'_> {
    pub(crate) fn key(&self, command: &KeyCommand) -> Result<Reply, Error> {
        match command {
            KeyCommand::Exists { keys } => {
                Ok(Reply::count(keys.iter().filter(|key| self.record(key).is_some()).count()))
            }
            KeyCommand::Type { key } => {
                let record = self.record(key);
                Ok(Reply::Status(record.map_or("none", |record| record.value.type_name())))
            }
            KeyCommand::Dump { key } => Ok(self.dump(key).reply()),
            KeyCommand::Delete { .. }
            | KeyCommand::Rename { .. }
            | KeyCommand::Copy { .. }
            | KeyCommand::Restore { .. }
            | KeyCommand::Move { .. } => unreachable!("a write does not reach the reader"),
        }
    }
}

impl Writer<'_> {
    pub(crate) fn key(&mut self, command: &KeyCommand) -> Result<Reply, Error> {
        match command {
            KeyCommand::Delete { keys } => {
                Ok(Reply::count(keys.iter().filter(|key| self.delete(key)).count()))
            }
            KeyCommand::Rename { from, to, only_new } => self.key_rename(from, to, *only_new),
            KeyCommand::Copy { from, to, database, replace } => {
                self.key_copy(from, to, database.unwrap_or(self.database), *replace)
            }
            KeyCommand::Move { key, database } => self.key_move(key, *database),
            KeyCommand::Restore { key, value, expiry, replace } => {
                self.key_restore(key, value, *expiry, *replace)
            }
            KeyCommand::Exists { .. } | KeyCommand::Type { .. } | KeyCommand::Dump { .. } => {
                self.reader().key(command)
            }
        }
    }

    fn key_rename(&mut self, from: &Bytes, to: &Bytes, only_new: bool) -> Result<Reply, Error> {
        if self.reader().record(from).is_none() {
            return Err(Error::NoSuchKey);
        }
        if only_new && self.reader().record(to).is_some() {
            return Ok(Reply::flag(false));
        }
        let stakes =
            if from == to { None } else { self.keyspace.bound.detach(self.database, from) };
        if from != to
            && let Some(record) = self.remove(from)
        {
            self.notify_replaced(to);
            let deadline = record.deadline();
            self.put(to, record.value, deadline);
            self.attach(to, stakes);
            self.notify(from, What::RenameFrom);
            self.notify(to, What::RenameTo);
        }
        Ok(if only_new { Reply::flag(true) } else { Reply::Ok })
    }

    fn key_copy(
        &mut self,
        from: &Bytes,
        to: &Bytes,
        database: u8,
        replace: bool,
    ) -> Result<Reply, Error> {
        if from == to && database == self.database {
            return Err(same_object());
        }
        let Some(record) = self.reader().record(from).cloned() else {
            return Ok(Reply::flag(false));
        };
        let mut target = self.in_database(database);
        if !replace && target.reader().record(to).is_some() {
            return Ok(Reply::flag(false));
        }
        target.check_value(to, &record.value)?;
        target.notify_replaced(to);
        let deadline = record.deadline();
        target.put(to, record.value, deadline);
        target.bind_all(to);
        target.notify(to, What::CopyTo);
        Ok(Reply::flag(true))
    }

    fn key_move(&mut self, key: &Bytes, database: u8) -> Result<Reply, Error> {
        if database == self.database {
            return Err(same_object());
        }
        if self.in_database(database).reader().record(key).is_some() {
            return Ok(Reply::flag(false));
        }
        let stakes = self.keyspace.bound.detach(self.database, key);
        let Some(record) = self.remove(key) else {
            return Ok(Reply::flag(false));
        };
        let mut target = self.in_database(database);
        let deadline = record.deadline();
        target.put(key, record.value, deadline);
        target.attach(key, stakes);
        self.notify(key, What::MoveFrom);
        self.in_database(database).notify(key, What::MoveTo);
        Ok(Reply::flag(true))
    }

    fn key_restore(
        &mut self,
        key: &Bytes,
        value: &rdb::Value,
        expiry: Option<Expiry>,
        replace: bool,
    ) -> Result<Reply, Error> {
        if !replace && self.reader().record(key).is_some() {
            return Err(Error::text("BUSYKEY Target key name already exists."));
        }
        if let rdb::Value::String(text) = value {
            self.check_size(text.len() as u64)?;
        }
        let deadline = expiry.map(|expiry| self.clocks().deadline(expiry));
        let value = dump::load(value, self.clocks())?;
        if deadline.is_some_and(|deadline| self.clocks().has_passed(deadline))
            || value.is_all_expired(self.clocks())
        {
            self.delete(key);
            return Ok(Reply::Ok);
        }
        self.check_value(key, &value)?;
        self.notify_replaced(key);
        self.put(key, value, deadline);
        self.bind_all(key);
        self.notify(key, What::Restore);
        Ok(Reply::Ok)
    }

    /// Emits `new` for a key that is about to be replaced by another.
    fn notify_replaced(&mut self, key: &Bytes) {
        let is_enabled = self.keyspace.notifications.is_enabled(What::New);
        if is_enabled && self.reader().record(key).is_some() {
            self.notify(key, What::New);
        }
    }
}

const fn same_object() -> Error {
    Error::text("ERR source and destination objects are the same")
}
