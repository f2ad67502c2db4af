//! COMMAND: describes the command table, and finds the keys of a request.
//!
//! Invariant: every listed command can run. Source: <https://redis.io/commands/command>, Redis 7.2.

use bytes::Bytes;
use quorate_data::command::Error;
use quorate_data::command::glob;
use quorate_data::command::table::{self, Spec};
use quorate_data::command::users::Category;
use quorate_data::resp::Encoder;

use super::super::connection::Connection;
use super::{PortCommand, help, is};

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::now("command", 0, info),
    PortCommand::now("command|count", 0, count),
    PortCommand::now("command|info", 0, info),
    PortCommand::now("command|docs", 0, docs),
    PortCommand::now("command|list", 0, list),
    PortCommand::now("command|getkeys", 0, keys),
    PortCommand::now("command|help", 0, command_help),
];

fn count(connection: &mut Connection, _: &[Bytes]) {
    connection.reply().unsigned(table::all().count());
}

fn info(connection: &mut Connection, words: &[Bytes]) {
    let specs: Vec<Option<&Spec>> = match words.get(2..).unwrap_or_default() {
        [] => table::all().map(Some).collect(),
        names => names.iter().map(|name| table::find(name)).collect(),
    };
    let mut reply = connection.reply();
    reply.array(specs.len());
    for spec in specs {
        match spec {
            Some(spec) => write_spec(&mut reply, spec),
            None => reply.nil(),
        }
    }
}

fn write_spec(reply: &mut Encoder<'_>, spec: &Spec) {
    let flags: Vec<&str> = spec.flags.split(' ').filter(|flag| !flag.is_empty()).collect();
    let (first, last, step) = spec.keys;
    reply.array(10);
    reply.bulk(spec.name.as_bytes());
    reply.integer(i64::from(spec.arity));
    reply.set(flags.len());
    for flag in flags {
        reply.status(flag);
    }
    for position in [first, last, step] {
        reply.integer(i64::from(position));
    }
    let categories: Vec<_> = Category::all().filter(|category| category.has(spec.name)).collect();
    reply.set(categories.len());
    for category in categories {
        reply.status(&format!("@{}", category.name()));
    }
    // Tips and key specifications are not kept.
    reply.array(0);
    reply.array(0);
    let subcommands: Vec<&Spec> = table::subcommands(spec.name).collect();
    reply.array(subcommands.len());
    for subcommand in subcommands {
        write_spec(reply, subcommand);
    }
}

fn docs(connection: &mut Connection, words: &[Bytes]) {
    let specs: Vec<&Spec> = match words.get(2..).unwrap_or_default() {
        [] => table::all().collect(),
        names => names.iter().filter_map(|name| table::find(name)).collect(),
    };
    let mut reply = connection.reply();
    reply.map(specs.len());
    specs.into_iter().for_each(|spec| write_docs(&mut reply, spec));
}

fn write_docs(reply: &mut Encoder<'_>, spec: &Spec) {
    let subcommands: Vec<&Spec> = table::subcommands(spec.name).collect();
    reply.bulk(spec.name.as_bytes());
    reply.map(3 + usize::from(!subcommands.is_empty()));
    reply.field("summary", spec.summary);
    reply.field("since", "1.0.0");
    reply.field("group", spec.group);
    if !subcommands.is_empty() {
        reply.bulk(b"subcommands");
        reply.map(subcommands.len());
        subcommands.into_iter().for_each(|spec| write_docs(reply, spec));
    }
}

/// ```text
/// COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]
/// ```
fn list(connection: &mut Connection, words: &[Bytes]) {
    let filter: Box<dyn Fn(&Spec) -> bool> = match words.get(2..).unwrap_or_default() {
        [] => Box::new(|_| true),
        [by, kind, _] if is(by, "filterby") && is(kind, "module") => Box::new(|_| false),
        [by, kind, category] if is(by, "filterby") && is(kind, "aclcat") => {
            let category = Category::find(category);
            Box::new(move |spec| category.is_some_and(|category| category.has(spec.name)))
        }
        [by, kind, pattern] if is(by, "filterby") && is(kind, "pattern") => {
            let pattern = pattern.to_ascii_lowercase();
            Box::new(move |spec| glob::matches(&pattern, spec.name.as_bytes()))
        }
        _ => return connection.error(&Error::Syntax.to_string()),
    };
    let matching = table::everything().filter(|spec| filter(spec));
    let names: Vec<&str> = matching.map(|spec| spec.name).collect();
    connection.reply().bulk_array(names.iter());
}

fn keys(connection: &mut Connection, words: &[Bytes]) {
    let request = words.get(2..).unwrap_or_default();
    let Some(spec) = table::row_of(request) else {
        return connection.error("ERR Invalid command specified");
    };
    // Shard channels occupy key positions in the table, but are not keys.
    if (spec.keys.0 == 0 && !spec.has("movablekeys")) || spec.group == "pubsub" {
        return connection.error("ERR The command has no key arguments");
    }
    if !spec.accepts(request.len()) {
        return connection.error("ERR Invalid number of arguments specified for command");
    }
    let keys = table::keys_of(request);
    if keys.is_empty() && !spec.has("no_mandatory_keys") {
        return connection.error("ERR Invalid arguments specified for command");
    }
    connection.reply().bulk_array(keys.iter());
}

fn command_help(connection: &mut Connection, _: &[Bytes]) {
    help(
        connection,
        &[
            "(no subcommand)",
            "    Describe all commands, as INFO does.",
            "COUNT, LIST [FILTERBY <filter>], INFO [<name> ...], DOCS [<name> ...], GETKEYS <request>",
            "    Count, list, describe or document commands; find the keys of a request.",
        ],
    );
}
