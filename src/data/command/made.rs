//! Matches key patterns against the keys that a command writes, to choose its binding.
//!
//! Bindable state is data that can be tied to the lifetime of a session or a client. A command that
//! creates none matches no pattern.

use bytes::Bytes;

use super::blocking::BlockingCommand;
use super::conditional::ConditionalCommand;
use super::field_expire::FieldCommand;
use super::glob::Glob;
use super::set_algebra::AlgebraCommand;
use super::sorted_algebra::SortedAlgebraCommand;
use super::{
    BitCommand, Command, CounterCommand, GroupCommand, HashCommand, ListCommand, SetCommand,
    SortedSetCommand, StreamCommand, StringCommand,
};

/// Returns the value of the first pattern that matches the command's key. With several keys
/// (`MSET`), each must match some pattern, and the first key decides.
pub fn matching<'a, T: Copy>(
    command: &Command,
    patterns: impl Iterator<Item = (&'a [u8], T)> + Clone,
) -> Option<T> {
    let match_key = |key: &Bytes| {
        let mut patterns = patterns.clone();
        patterns.find(|(pattern, _)| Glob::of_names(pattern).matches(key)).map(|(_, value)| value)
    };
    let (single_key, pairs) = bindable_keys(command);
    let mut values = single_key.into_iter().chain(pairs.iter().map(|(key, _)| key)).map(match_key);
    let first = values.next()??;
    values.all(|value| value.is_some()).then_some(first)
}

/// Returns the bindable keys that `command` writes: a single key, or key-value pairs.
pub fn bindable_keys(command: &Command) -> (Option<&Bytes>, &[(Bytes, Bytes)]) {
    let single_key = match command {
        Command::String(StringCommand::SetMany { pairs } | StringCommand::SetManyNew { pairs }) => {
            return (None, pairs);
        }
        Command::String(
            StringCommand::Set { key, .. }
            | StringCommand::SetNew { key, .. }
            | StringCommand::Append { key, .. }
            | StringCommand::SetRange { key, .. },
        )
        | Command::Counter(CounterCommand::Add { key, .. })
        | Command::Hash(
            HashCommand::Set { key, .. }
            | HashCommand::SetIfAbsent { key, .. }
            | HashCommand::Increment { key, .. }
            | HashCommand::Timed(FieldCommand::Set { key, .. }),
        )
        | Command::Set(
            SetCommand::Add { key, .. }
            | SetCommand::Move { destination: key, .. }
            | SetCommand::Algebra(AlgebraCommand::Store { destination: key, .. }),
        )
        | Command::SortedSet(
            SortedSetCommand::Add { key, .. }
            | SortedSetCommand::Increment { key, .. }
            | SortedSetCommand::StoreRange { destination: key, .. }
            | SortedSetCommand::Algebra(SortedAlgebraCommand::Store { destination: key, .. }),
        )
        | Command::Bits(
            BitCommand::Set { key, .. }
            | BitCommand::Combine { destination: key, .. }
            | BitCommand::Fields { key, .. },
        ) => Some(key),
        Command::String(StringCommand::Conditional(command)) => return conditional_keys(command),
        Command::String(StringCommand::HyperLogLog(command)) => command.written(),
        Command::SortedSet(SortedSetCommand::Geo(command)) => command.written(),
        Command::Stream(StreamCommand::Group(command)) => group_key(command),
        // For a group read of several streams, the first key decides the binding.
        Command::List(ListCommand::Blocking(BlockingCommand::ReadGroup { read, .. })) => {
            read.keys.first()
        }
        Command::String(_)
        | Command::Counter(_)
        | Command::Hash(_)
        | Command::Set(_)
        | Command::Key(_)
        | Command::Expire(_)
        | Command::Database(_)
        | Command::Inspect(_)
        | Command::List(_)
        | Command::SortedSet(_)
        | Command::Bits(_)
        | Command::Sort(_)
        | Command::Stream(_)
        | Command::Bound(_)
        | Command::Bridge(_)
        | Command::Cluster(_)
        | Command::Publish(_)
        | Command::Claim(_)
        | Command::Script(_) => None,
    };
    (single_key, &[])
}

fn conditional_keys(command: &ConditionalCommand) -> (Option<&Bytes>, &[(Bytes, Bytes)]) {
    match command {
        ConditionalCommand::Set { key, .. } => (Some(key), &[]),
        ConditionalCommand::SetMany { pairs, .. } => (None, pairs),
        ConditionalCommand::Delete { .. } | ConditionalCommand::Digest { .. } => (None, &[]),
    }
}

fn group_key(command: &GroupCommand) -> Option<&Bytes> {
    match command {
        GroupCommand::Claim { key, .. } | GroupCommand::ClaimNext { key, .. } => Some(key),
        GroupCommand::Read(read) => read.keys.first(),
        GroupCommand::Acknowledge { .. }
        | GroupCommand::Pending { .. }
        | GroupCommand::Create { .. }
        | GroupCommand::SetId { .. }
        | GroupCommand::Destroy { .. }
        | GroupCommand::CreateConsumer { .. }
        | GroupCommand::DeleteConsumer { .. }
        | GroupCommand::Stream { .. }
        | GroupCommand::Groups { .. }
        | GroupCommand::Consumers { .. }
        | GroupCommand::Help { .. } => None,
    }
}
