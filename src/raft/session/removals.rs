//! Works out which values a command deletes, and which it ties to a session (*binds*), for
//! `failed_removals.rs`. It does no I/O.
//!
//! A pop, a move or a script removes nothing here. Its caller has not named the value, or wants it
//! elsewhere, so removing it without the rest of the command would lose it.

use std::fmt;
use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;
use quorate_data::command::conditional::{Comparison, ConditionalCommand};
use quorate_data::command::entry::Binding;
use quorate_data::command::expire::{Expiry, Replace};
use quorate_data::command::field_expire::FieldCommand;
use quorate_data::command::sorted_set::Span;
use quorate_data::command::string::Condition;
use quorate_data::command::{
    BoundCommand, Command, ExpireCommand, HashCommand, KeyCommand, Operation, Reply, ScriptCommand,
    SetCommand, SortedSetCommand, StringCommand, made,
};
use quorate_data::keyspace::{COUNT_MARKERS_KEY, Taken, TakenWhat};

/// A key, or one of its fields or members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub database: u8,
    pub key: Bytes,
    pub element: Option<Bytes>,
}

impl Target {
    pub fn of(item: &Taken) -> Self {
        let element = match &item.what {
            TakenWhat::Key { .. } | TakenWhat::Share { .. } => None,
            TakenWhat::Field { field, .. }
            | TakenWhat::FieldShare { field, .. }
            | TakenWhat::TimedField { field, .. } => Some(field.clone()),
            TakenWhat::Member { member } | TakenWhat::Scored { member, .. } => Some(member.clone()),
        };
        Self { database: item.database, key: item.key.clone(), element }
    }

    pub(super) fn whole_key(&self) -> Self {
        Self { element: None, ..self.clone() }
    }
}

/// Chooses the values of a target that a removal applies to.
#[derive(Clone)]
pub struct Filter {
    accepts: Arc<dyn Fn(&TakenWhat) -> bool + Send + Sync>,
    /// The size of what `accepts` holds.
    pub(super) bytes: usize,
}

impl Filter {
    pub fn new(bytes: usize, accepts: impl Fn(&TakenWhat) -> bool + Send + Sync + 'static) -> Self {
        Self { accepts: Arc::new(accepts), bytes }
    }

    pub(super) fn accepts(&self, what: &TakenWhat) -> bool {
        (self.accepts)(what)
    }

    /// Accepts a string or a field that equals `other`, or with `is_equal` unset, one that differs.
    fn comparing(other: &[u8], is_equal: bool) -> Self {
        let other = other.to_vec();
        Self::new(other.len(), move |what| {
            matches!(what, TakenWhat::Key { value, .. }
                | TakenWhat::Field { value, .. }
                | TakenWhat::TimedField { value, .. } if (*value == other) == is_equal)
        })
    }

    fn within(span: &Span) -> Self {
        let span = span.clone();
        Self::new(quorate_base::codec::size_of(&span), move |what| {
            let TakenWhat::Scored { member, score } = what else { return false };
            match &span {
                Span::Scores(min, max) => (*min, *max).contains(&score.get()),
                Span::Members(min, max) => {
                    RangeBounds::<Bytes>::contains(&(min.as_ref(), max.as_ref()), member)
                }
                // Other ranks depend on the members of other writers.
                Span::Ranks(first, last) => (*first, *last) == (0, -1),
            }
        })
    }
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Filter")
    }
}

/// Calls `visit` for each target that `operation` removes.
#[expect(clippy::wildcard_enum_match_arm, reason = "few commands name the values that they remove")]
pub(super) fn removed_by(operation: &Operation, visit: &mut dyn FnMut(Target, Option<Filter>)) {
    let database = operation.database;
    let mut remove = |key: &Bytes, element: Option<&Bytes>, filter| {
        visit(Target { database, key: key.clone(), element: element.cloned() }, filter);
    };
    match &operation.command {
        // A marker may only go together with the write of the counts, which its node repeats.
        Command::Hash(HashCommand::Delete { key, .. }) if key == COUNT_MARKERS_KEY => {}
        Command::Key(KeyCommand::Delete { keys }) => {
            keys.iter().for_each(|key| remove(key, None, None));
        }
        Command::Expire(ExpireCommand::Set {
            key,
            expiry: Expiry::After(..=0),
            replace: Replace::Always,
        }) => remove(key, None, None),
        Command::String(StringCommand::Take { key }) => {
            let is_string =
                |what: &TakenWhat| matches!(what, TakenWhat::Key { .. } | TakenWhat::Share { .. });
            remove(key, None, Some(Filter::new(0, is_string)));
        }
        Command::String(StringCommand::Conditional(command)) => {
            if let ConditionalCommand::Delete { key, comparison, .. } = &**command
                && let Comparison { with, is_digest: false, is_equal } = comparison
            {
                let equals = Filter::comparing(with, *is_equal);
                let is_match = move |what: &TakenWhat| {
                    matches!(what, TakenWhat::Key { .. }) && equals.accepts(what)
                };
                remove(key, None, Some(Filter::new(with.len(), is_match)));
            }
        }
        Command::Hash(
            HashCommand::Delete { key, fields: elements }
            | HashCommand::Timed(
                FieldCommand::Take { key, fields: elements }
                | FieldCommand::Expire {
                    key,
                    fields: elements,
                    expiry: Expiry::After(..=0),
                    replace: Replace::Always,
                },
            ),
        )
        | Command::Set(SetCommand::Remove { key, members: elements })
        | Command::SortedSet(SortedSetCommand::Remove { key, members: elements }) => {
            elements.iter().for_each(|element| remove(key, Some(element), None));
        }
        Command::SortedSet(SortedSetCommand::RemoveSpan { key, span }) => {
            remove(key, None, Some(Filter::within(span)));
        }
        Command::Bound(BoundCommand::Exchange { key, fields }) => {
            for exchange in fields.iter().filter(|it| it.value.is_none()) {
                remove(key, Some(&exchange.field), Some(Filter::comparing(&exchange.held, true)));
            }
        }
        _ => {}
    }
}

/// Calls `visit` for each target that `operation` may bind. A whole key stands for all its values.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other commands bind whole keys")]
pub(super) fn bound_by(operation: &Operation, visit: &mut dyn FnMut(Target)) {
    let database = operation.database;
    let mut bind = |key: &Bytes, element: Option<&Bytes>| {
        visit(Target { database, key: key.clone(), element: element.cloned() });
    };
    let is_bound = operation.binding != Binding::None;
    match &operation.command {
        Command::Script(ScriptCommand::Run(run)) if is_bound || !run.bindings.is_empty() => {
            run.keys.iter().for_each(|key| bind(key, None));
        }
        // These carry the stakes of a key to another, whoever sends them.
        Command::Key(KeyCommand::Rename { to, .. }) => bind(to, None),
        Command::Key(KeyCommand::Move { key, database }) => {
            visit(Target { database: *database, key: key.clone(), element: None });
        }
        _ if !is_bound => {}
        Command::Key(KeyCommand::Copy { to, database: other, .. }) => {
            visit(Target { database: other.unwrap_or(database), key: to.clone(), element: None });
        }
        Command::Key(KeyCommand::Restore { key, .. }) => bind(key, None),
        Command::Hash(
            HashCommand::Set { key, pairs, .. }
            | HashCommand::Timed(FieldCommand::Set { key, pairs, .. }),
        ) => pairs.iter().for_each(|(field, _)| bind(key, Some(field))),
        Command::Hash(
            HashCommand::SetIfAbsent { key, field: element, .. }
            | HashCommand::Increment { key, field: element, .. },
        )
        | Command::Bound(BoundCommand::SetField { key, field: element, .. })
        | Command::Set(SetCommand::Move { destination: key, member: element, .. })
        | Command::SortedSet(SortedSetCommand::Increment { key, member: element, .. }) => {
            bind(key, Some(element));
        }
        Command::Set(SetCommand::Add { key, members }) => {
            members.iter().for_each(|member| bind(key, Some(member)));
        }
        Command::SortedSet(SortedSetCommand::Add { key, members, .. }) => {
            members.iter().for_each(|(_, member)| bind(key, Some(member)));
        }
        command => {
            let (key, pairs) = made::bindable_keys(command);
            key.into_iter().chain(pairs.iter().map(|(key, _)| key)).for_each(|key| bind(key, None));
        }
    }
}

/// Returns `true` if `reply` shows that `command` has written nothing.
pub(super) fn is_refused(command: &Command, reply: &Reply) -> bool {
    match (command, reply) {
        (Command::Script(_), _) => false,
        (_, Reply::Error(_)) => true,
        (Command::String(StringCommand::Set { reply_old: true, condition, .. }), _) => {
            *condition == Condition::Missing && *reply != Reply::Nil
        }
        (
            Command::String(StringCommand::Set { .. })
            | Command::Bound(BoundCommand::SetField { .. }),
            Reply::Nil,
        )
        | (
            Command::String(StringCommand::SetNew { .. } | StringCommand::SetManyNew { .. })
            | Command::Hash(
                HashCommand::SetIfAbsent { .. } | HashCommand::Timed(FieldCommand::Set { .. }),
            )
            | Command::Set(SetCommand::Move { .. }),
            Reply::Integer(0),
        ) => true,
        _ => false,
    }
}
