//! ACL LOG: the requests and logins that this node has refused.
//!
//! Invariant: there are at most [`ENTRIES_MAX`] entries, and each has a bounded size. Source:
//! <https://redis.io/commands/acl-log>, Redis 7.2.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::time::Timestamp;
use quorate_data::command::users::{Denial, printable};
use quorate_data::command::{Error, Reply};

use super::connection::Connection;

const ENTRIES_MAX: usize = 128;
/// Identical denials within this window share one entry.
const MERGE_WINDOW: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Context {
    TopLevel,
    Multi,
    Script,
}

impl Context {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::TopLevel => "toplevel",
            Self::Multi => "multi",
            Self::Script => "lua",
        }
    }
}

/// The fields by which denials are merged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DenialKey {
    pub(super) reason: &'static str,
    pub(super) context: Context,
    pub(super) object: String,
    pub(super) user: String,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) id: u64,
    pub(super) count: u64,
    pub(super) key: DenialKey,
    /// The last client, as CLIENT INFO shows it.
    pub(super) client: String,
    pub(super) first: Timestamp,
    pub(super) last: Timestamp,
}

/// The latest entries, newest first, and the next entry id.
#[derive(Debug, Default)]
pub(super) struct Denials(Mutex<(VecDeque<Entry>, u64)>);

impl Denials {
    fn record(&self, at: Timestamp, key: DenialKey, client: String) {
        let (entries, next) = &mut *self.0.lock();
        let is_same = |it: &Entry| it.key == key && at <= it.last.saturating_add(MERGE_WINDOW);
        let existing = entries.iter().position(is_same).and_then(|index| entries.remove(index));
        let (id, count, first) = existing.map_or((*next, 0, at), |it| (it.id, it.count, it.first));
        *next += u64::from(count == 0);
        entries.push_front(Entry { id, count: count + 1, key, client, first, last: at });
        entries.truncate(ENTRIES_MAX);
    }

    pub(super) fn latest(&self, count: usize) -> Vec<Entry> {
        self.0.lock().0.iter().take(count).cloned().collect()
    }

    pub(super) fn reset(&self) {
        self.0.lock().0.clear();
    }
}

impl Connection {
    pub(super) const fn context(&self) -> Context {
        if self.transaction.is_some() || self.is_in_exec {
            Context::Multi
        } else {
            Context::TopLevel
        }
    }

    pub(super) fn record_denial(
        &self,
        reason: &'static str,
        context: Context,
        object: &[u8],
        user: &[u8],
    ) {
        let key = DenialKey { reason, context, object: printable(object), user: printable(user) };
        self.shared.denials.record(self.shared.clock.now(), key, self.handle.info_line());
    }

    pub(super) fn log_denial(&self, denial: &Denial, context: Context) {
        let (reason, object): (_, &[u8]) = match denial {
            Denial::Command(name) => ("command", name.as_bytes()),
            Denial::Key(key) => ("key", key),
            Denial::Channel(channel) => ("channel", channel),
            Denial::Sort(_) => return,
        };
        self.record_denial(reason, context, object, &self.login.name);
    }

    /// Logs a denial that aborted a script. The script ran on the leader, so only the error text is
    /// available here.
    pub(super) fn log_script_denial(&self, reply: &Reply) {
        let Reply::Error(Error::Text(text)) = reply else { return };
        let Some(text) = text.strip_prefix("ERR ACL failure in script: ") else { return };
        let (reason, object) = match text.split_once(" to run the '") {
            Some((_, rest)) => ("command", rest.split('\'').next().unwrap_or_default()),
            None if text.contains("access a key") => ("key", ""),
            None => ("channel", ""),
        };
        self.record_denial(reason, Context::Script, object.as_bytes(), &self.login.name);
    }
}
