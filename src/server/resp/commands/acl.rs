//! ACL: shows and changes the users of the cluster.
//!
//! `command/users` parses the rules. Invariant: a change is acknowledged once every reachable node
//! has applied it. Source: <https://redis.io/commands/acl>, Redis 7.2.

use bytes::Bytes;
use quorate_data::command::arguments::{owned, parse_integer};
use quorate_data::command::users::{Category, Rules, Selector, UsersChange, check_name, printable};
use quorate_data::command::{Error, Reply, table};
use quorate_data::resp::Encoder;

use super::super::connection::Connection;
use super::super::denials::Entry;
use super::{PortCommand, help, is, word};
use crate::node;

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::later("acl|setuser", 0, |connection, words| Box::pin(set(connection, words))),
    PortCommand::later("acl|deluser", 0, |connection, words| Box::pin(delete(connection, words))),
    PortCommand::later("acl|load", 0, |connection, words| Box::pin(load(connection, words))),
    // A no-op, because users are part of the replicated state.
    PortCommand::now("acl|save", 0, |connection, _| connection.ok()),
    PortCommand::now("acl|getuser", 0, get),
    PortCommand::later("acl|list", 0, |connection, _| Box::pin(list(connection))),
    PortCommand::now("acl|users", 0, names),
    PortCommand::now("acl|whoami", 0, |connection, _| {
        let name = connection.login.name.clone();
        connection.reply().bulk(&name);
    }),
    PortCommand::now("acl|cat", 0, categories),
    PortCommand::now("acl|genpass", 0, generate),
    PortCommand::now("acl|dryrun", 0, dry_run),
    PortCommand::now("acl|log", 0, log),
    PortCommand::now("acl|help", 0, acl_help),
];

const GENPASS_BITS_MAX: usize = 4096;

fn arity_error(connection: &mut Connection, words: &[Bytes]) {
    let name = printable(word(words, 1));
    connection.error(&format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP."
    ));
}

async fn set(connection: &mut Connection, words: &[Bytes]) {
    let name = word(words, 2);
    let rules = words.get(3..).unwrap_or_default();
    match check_name(name).and_then(|()| Rules::parse(rules)) {
        Ok(rules) => {
            let name = Bytes::copy_from_slice(name);
            change(connection, words, UsersChange::Set(name, rules)).await;
        }
        Err(error) => connection.error(&error.to_string()),
    }
}

async fn delete(connection: &mut Connection, words: &[Bytes]) {
    let names = words.iter().skip(2).map(owned).collect();
    change(connection, words, UsersChange::Delete(names)).await;
}

/// Replaces all users by those of this node's file. Users that still exist keep their connections.
async fn load(connection: &mut Connection, words: &[Bytes]) {
    match connection.shared.backend.reread_users().await {
        Ok(Some(file)) => change(connection, words, UsersChange::Load(file)).await,
        Ok(None) => connection.error("ERR this node has no users file; set cluster.users_file"),
        Err(text) => connection.error(&format!("ERR {text}")),
    }
}

/// Changes the users, and replies when all nodes have applied that, or after 2 s. From then on, no
/// node accepts a login or a command on keys under the old permissions.
async fn change(connection: &mut Connection, words: &[Bytes], change: UsersChange) {
    let reply = loop {
        let replies = connection.execute_for_user(vec![change.clone().into()]).await;
        match replies.into_iter().next().unwrap_or(Err(node::Error::Stopped)) {
            Ok(reply) if connection.must_retry(&reply) => {
                if let Some(text) = connection.recheck_acl(words, connection.is_in_exec) {
                    return connection.error(&text);
                }
            }
            Ok(reply) => break reply,
            Err(error) => return connection.node_error(&error),
        }
    };
    if !matches!(reply, Reply::Error(_)) {
        connection.shared.backend.spread_users().await;
    }
    connection.add_reply(reply, 0, 0).await;
    connection.refresh_user();
}

fn get(connection: &mut Connection, words: &[Bytes]) {
    let Some(user) = connection.login.users().get(word(words, 2)).cloned() else {
        return connection.reply().nil();
    };
    let port = connection.shared.port_password(word(words, 2));
    let flags = user.flags(port);
    let passwords = user.passwords(port);
    let (root, selectors) = user.rights();
    let mut reply = connection.reply();
    reply.map(6);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.bulk_array(passwords.iter().map(ToString::to_string));
    write_selector(&mut reply, root);
    reply.bulk(b"selectors");
    reply.array(selectors.len());
    for selector in selectors {
        reply.map(3);
        write_selector(&mut reply, selector);
    }
}

fn write_selector(reply: &mut Encoder<'_>, selector: &Selector) {
    for (name, text) in ["commands", "keys", "channels"].into_iter().zip(selector.texts()) {
        reply.field(name, text);
    }
}

async fn list(connection: &mut Connection) {
    let users = connection.login.users().all();
    connection.reply().array(users.len());
    for (name, user) in users {
        let rules = user.describe(connection.shared.port_password(&name));
        connection.reply().bulk(&[&b"user"[..], &name[..], &rules[..]].join(&b' '));
        connection.budget.spend(4).await;
    }
}

fn names(connection: &mut Connection, _: &[Bytes]) {
    let users = connection.login.users().all();
    connection.reply().bulk_array(users.keys());
}

fn categories(connection: &mut Connection, words: &[Bytes]) {
    let names: Vec<&str> = match words {
        [_, _] => Category::all().map(Category::name).collect(),
        [_, _, name] => {
            let Some(category) = Category::find(name) else {
                return connection.error(&format!("ERR Unknown category '{}'", printable(name)));
            };
            table::everything().map(|spec| spec.name).filter(|name| category.has(name)).collect()
        }
        _ => return arity_error(connection, words),
    };
    connection.reply().bulk_array(names.iter());
}

/// ```text
/// ACL GENPASS [bits]
/// ```
fn generate(connection: &mut Connection, words: &[Bytes]) {
    let bits = match words {
        [_, _] => Some(256),
        [_, _, bits] => parse_integer(bits),
        _ => return arity_error(connection, words),
    };
    let Some(bits) = bits else { return connection.error(&Error::NotInteger.to_string()) };
    let Ok(bits @ 1..=GENPASS_BITS_MAX) = usize::try_from(bits) else {
        return connection.error(&format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {GENPASS_BITS_MAX}"
        ));
    };
    let mut password = String::new();
    while password.len() * 4 < bits {
        match node::random() {
            Ok(bytes) => password.extend(bytes.iter().map(|byte| format!("{byte:02x}"))),
            Err(error) => return connection.error(&format!("ERR {error}")),
        }
    }
    password.truncate(bits.div_ceil(4));
    connection.reply().bulk(password.as_bytes());
}

/// ```text
/// ACL DRYRUN user command [argument …]
/// ```
fn dry_run(connection: &mut Connection, words: &[Bytes]) {
    let name = word(words, 2);
    let request = words.get(3..).unwrap_or_default();
    let Some(user) = connection.login.users().get(name).cloned() else {
        return connection.error(&format!("ERR User '{}' not found", printable(name)));
    };
    let Some(spec) = table::row_of(request) else {
        return connection.error(&format!("ERR Command '{}' not found", printable(word(words, 3))));
    };
    if !spec.accepts(request.len()) {
        return connection.error(&Error::WrongArity(spec.name.to_owned()).to_string());
    }
    match user.check(spec, request) {
        Ok(()) => connection.ok(),
        Err(denial) => connection.reply().bulk(denial.explanation(name).as_bytes()),
    }
}

/// ```text
/// ACL LOG [count | RESET]
/// ```
fn log(connection: &mut Connection, words: &[Bytes]) {
    let count = match words {
        [_, _] => Some(10),
        [_, _, reset] if is(reset, "reset") => {
            connection.shared.denials.reset();
            return connection.ok();
        }
        [_, _, count] => parse_integer(count),
        _ => return arity_error(connection, words),
    };
    let Some(count) = count else { return connection.error(&Error::NotInteger.to_string()) };
    let entries = connection.shared.denials.latest(usize::try_from(count).unwrap_or(0));
    let now = connection.shared.clock.now();
    let mut reply = connection.reply();
    reply.array(entries.len());
    for Entry { id, count, key, client, first, last } in entries {
        reply.map(10);
        reply.unsigned_field("count", count);
        reply.field("reason", key.reason);
        reply.field("context", key.context.name());
        reply.field("object", key.object.as_str());
        reply.field("username", key.user.as_str());
        reply.bulk(b"age-seconds");
        reply.double(now.as_millis().saturating_sub(last.as_millis()) as f64 / 1000.0);
        reply.field("client-info", client.as_bytes());
        reply.unsigned_field("entry-id", id);
        reply.unsigned_field("timestamp-created", first.as_millis());
        reply.unsigned_field("timestamp-last-updated", last.as_millis());
    }
}

fn acl_help(connection: &mut Connection, _: &[Bytes]) {
    help(
        connection,
        &[
            "ACL <subcommand> [<arg> ...]. Subcommands are:",
            "SETUSER <name> [<rule> ...], DELUSER <name> [<name> ...]",
            "    Create, change or remove users, on every node.",
            "GETUSER <name>, LIST, USERS, WHOAMI",
            "    Show one user, all users, their names, or the user of this connection.",
            "CAT [<category>]",
            "    List the categories, or the commands of one.",
            "DRYRUN <name> <command> [<arg> ...]",
            "    Tell whether a user may run a command.",
            "GENPASS [<bits>]",
            "    Make a random password.",
            "LOG [<count> | RESET]",
            "    Show or clear what this node has refused.",
            "LOAD, SAVE",
            "    Replace all users by those of this node's users file. SAVE does nothing: users are part of the state.",
        ],
    );
}
