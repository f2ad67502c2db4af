//! Metadata attached to a script call, and the trace of the script's commands for `MONITOR`.
//!
//! Each note is appended to [`Run::bindings`] as a dummy pattern, and a trace is encoded in a bulk
//! reply. So neither needs a field of its own in the encoding of a call or a reply.

use bytes::Bytes;
use quorate_base::codec;
use serde::{Deserialize, Serialize};

use super::entry::Binding;
use super::script::Run;
use super::{Command, Operation, Reply, Request, ScriptCommand};

const WRITER: &str = "\0quorate.writer ";
const TRACE: &[u8] = b"\0quorate.trace";

/// Estimated overhead of each traced word, in bytes.
const WORD_COST: usize = 8;
/// Traced arguments are truncated to this length.
const WORD_BYTES_MAX: usize = 1000;

impl Request {
    pub fn as_slice(&self) -> &[Operation] {
        match self {
            Self::One(operation) => std::slice::from_ref(operation),
            Self::Transaction { operations, .. } => operations,
        }
    }

    pub fn as_mut_slice(&mut self) -> &mut [Operation] {
        match self {
            Self::One(operation) => std::slice::from_mut(operation),
            Self::Transaction { operations, .. } => operations,
        }
    }

    /// Tags the first script with `id`, which identifies its caller for `CLIENT TRACKING … NOLOOP`.
    /// Returns `false` if there is no script.
    pub fn set_script_writer(&mut self, id: u64) -> bool {
        self.as_mut_slice().iter_mut().any(|operation| {
            let Command::Script(ScriptCommand::Run(run)) = &mut operation.command else {
                return false;
            };
            run.bindings.push((format!("{WRITER}{id}").into(), Binding::None));
            true
        })
    }

    pub fn script_writer(&self) -> Option<u64> {
        self.as_slice().iter().find_map(|operation| {
            let Command::Script(ScriptCommand::Run(run)) = &operation.command else { return None };
            let id = run.bindings.iter().find_map(|(it, _)| it.strip_prefix(WRITER.as_bytes()))?;
            str::from_utf8(id).ok()?.parse().ok()
        })
    }
}

impl Run {
    /// Asks the leader to wrap the reply in a [`Trace`], and returns the tag that will mark it.
    /// `nonce` must be random, so that no reply of a script can pass for a trace.
    pub fn request_trace(&mut self, nonce: u64) -> Bytes {
        let tag = Bytes::from([TRACE, nonce.to_string().as_bytes()].concat());
        self.bindings.push((tag.clone(), Binding::None));
        tag
    }

    pub(crate) fn trace_tag(&self) -> Option<Bytes> {
        self.bindings.iter().map(|(note, _)| note).find(|note| note.starts_with(TRACE)).cloned()
    }
}

/// The commands that a script has called.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Trace {
    /// The database and the words of each call.
    pub calls: Vec<(u8, Vec<Bytes>)>,
    /// The number of calls that did not fit.
    pub lost: u64,
    #[serde(skip)]
    budget: usize,
    #[serde(skip)]
    tag: Bytes,
}

impl Trace {
    pub(crate) fn new(tag: Bytes, bytes_max: usize) -> Self {
        Self { tag, budget: bytes_max, ..Self::default() }
    }

    pub(crate) fn record(&mut self, database: u8, words: &[Bytes]) {
        let cost = |word: &Bytes| word.len().min(WORD_BYTES_MAX).saturating_add(WORD_COST);
        let Some(budget) = self.budget.checked_sub(words.iter().map(cost).sum()) else {
            self.lost = self.lost.saturating_add(1);
            return;
        };
        let cut = |word: &Bytes| match word.split_at_checked(WORD_BYTES_MAX) {
            Some((head, [_, ..])) => Bytes::from([head, b"..."].concat()),
            Some(_) | None => word.clone(),
        };
        self.budget = budget;
        self.calls.push((database, words.iter().map(cut).collect()));
    }

    /// Returns one reply that holds both the trace and `reply`.
    pub(crate) fn attach(&self, reply: &Reply) -> Reply {
        if let Reply::Published(messages, reply) = reply {
            return Reply::Published(messages.clone(), Box::new(self.attach(reply)));
        }
        Reply::Bulk([&self.tag[..], &codec::encode(&(self, reply))[..]].concat().into())
    }

    /// Undoes [`Trace::attach`]. Leaves any other reply as it is.
    pub fn detach(reply: &mut Reply, tag: &[u8]) -> Option<Self> {
        if let Reply::Published(_, reply) = reply {
            return Self::detach(reply, tag);
        }
        let Reply::Bulk(bytes) = reply else { return None };
        let (trace, inner): (Self, Reply) = codec::decode(bytes.strip_prefix(tag)?).ok()?;
        *reply = inner;
        Some(trace)
    }
}
