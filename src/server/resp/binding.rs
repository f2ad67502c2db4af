//! Chooses the owner of a connection's writes, from `QUORATE.BIND` and the configured patterns.
//!
//! The node releases bound data when the connection's [`Client`] is dropped. Invariant: operations
//! are bound to a connection only through its [`Client`], so no disconnect is missed.

use bytes::Bytes;
use quorate_cluster::{BOUND_MAX, Client};
use quorate_data::command::entry::Binding;
use quorate_data::command::{Command, Error, Operation, ScriptCommand};

use crate::node::calls::bind::{BindTo, Patterns};

#[derive(Debug)]
pub(super) struct Binder {
    patterns: Patterns,
    client: Client,
    /// The `QUORATE.BIND` setting for all writes. If `None`, the patterns decide.
    pub(super) bind_to: Option<BindTo>,
}

impl Binder {
    pub(super) const fn new(patterns: Patterns, client: Client) -> Self {
        Self { patterns, client, bind_to: None }
    }

    /// Wraps `command` in an operation, bound according to `bind_to` or the patterns.
    ///
    /// # Errors
    /// Fails if too many clients with bound state are awaiting release.
    pub(super) fn operation(&self, database: u8, command: Command) -> Result<Operation, Error> {
        self.operation_as(self.bind_to, database, command)
    }

    /// Like [`Self::operation`], with a `bind_to` that was set inside a transaction.
    pub(super) fn operation_as(
        &self,
        bind_to: Option<BindTo>,
        database: u8,
        mut command: Command,
    ) -> Result<Operation, Error> {
        if let Command::Script(ScriptCommand::Run(run)) = &mut command
            && bind_to.is_none()
        {
            let bound = |(pattern, to)| Ok((pattern, self.bind(to)?));
            run.bindings = self.patterns.all().map(bound).collect::<Result<_, Error>>()?;
        }
        let to = match bind_to {
            Some(to) => command.is_write().then_some(to),
            None => self.patterns.to(&command),
        };
        let binding = to.map_or(Ok(Binding::None), |to| self.bind(to))?;
        Ok(Operation { database, binding, command })
    }

    fn bind(&self, to: BindTo) -> Result<Binding, Error> {
        match to {
            BindTo::Node => Ok(Binding::Node),
            BindTo::Connection => self.client.bind().ok_or_else(too_many_clients),
        }
    }
}

fn too_many_clients() -> Error {
    let text = format!(
        "TRYAGAIN {BOUND_MAX} clients with bound state have yet to be released; the command had no effect"
    );
    Error::Text(text.into())
}

/// Parses the arguments of `QUORATE.BIND`.
///
/// ```text
/// QUORATE.BIND <ON | OFF> [CONNECTION | NODE]
/// ```
pub(super) fn parse_bind(words: &[Bytes]) -> Result<Option<BindTo>, Error> {
    let is = |at: usize, keyword: &str| {
        words.get(at).is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes()))
    };
    let to = match words.len() {
        2 => BindTo::Connection,
        3 if is(2, "connection") => BindTo::Connection,
        3 if is(2, "node") => BindTo::Node,
        _ => return Err(Error::Syntax),
    };
    match (is(1, "on"), is(1, "off")) {
        (true, _) => Ok(Some(to)),
        (_, true) => Ok(None),
        _ => Err(Error::Syntax),
    }
}
