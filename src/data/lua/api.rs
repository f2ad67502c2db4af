//! The Lua library `redis`, except for `redis.call` and `redis.pcall`.
//!
//! The functions for debugging and for the replication mode do nothing, because a script takes
//! effect as a whole or not at all. Source: Redis 7.2, `script_lua.c` and `eval.c`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use mlua::{Lua, MultiValue, Table, Value};

use super::fault::ScriptError;
use super::value::{Version, check_copies, integer, text};
use crate::command::script::ScriptName;
use crate::command::table;
use crate::command::users::User;

pub(super) const MISSING_COMMAND: &str =
    "ERR Please specify at least one argument for this redis lib call";

/// The Redis version reported to scripts.
const VERSION: (&str, u32) = ("7.2.6", 0x0007_0206);

/// The protocol version that the running script has chosen.
#[derive(Clone, Debug, Default)]
pub(super) struct Protocol(Arc<AtomicBool>);

impl Protocol {
    pub(super) fn version(&self) -> Version {
        if self.0.load(Relaxed) { Version::Resp3 } else { Version::Resp2 }
    }

    pub(super) fn reset(&self) {
        self.0.store(false, Relaxed);
    }
}

pub(super) fn library(lua: &Lua, protocol: &Protocol) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    redis.raw_set("REDIS_VERSION", VERSION.0)?;
    redis.raw_set("REDIS_VERSION_NUM", VERSION.1)?;
    let numbers = [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
    ];
    for (name, number) in numbers {
        redis.raw_set(name, number)?;
    }
    redis.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    redis.raw_set("error_reply", lua.create_function(error_reply)?)?;
    redis.raw_set("status_reply", lua.create_function(status_reply)?)?;
    redis.raw_set("log", lua.create_function(log)?)?;
    redis.raw_set("set_repl", lua.create_function(set_repl)?)?;
    redis.raw_set("acl_check_cmd", lua.create_function(acl_check)?)?;
    redis.raw_set("replicate_commands", lua.create_function(|_, ()| Ok(true))?)?;
    redis.raw_set("breakpoint", lua.create_function(|_, ()| Ok(false))?)?;
    redis.raw_set("debug", lua.create_function(|_, _: MultiValue| Ok(()))?)?;
    let protocol = protocol.clone();
    let set_version = move |lua: &Lua, arguments: MultiValue| {
        if arguments.len() != 1 {
            return Err(ScriptError::reply("ERR redis.setresp() requires one argument."));
        }
        let version = integer(lua, &arguments, 1, "setresp").unwrap_or(0);
        if version != 2 && version != 3 {
            return Err(ScriptError::reply("ERR RESP version must be 2 or 3."));
        }
        protocol.0.store(version == 3, Relaxed);
        Ok(())
    };
    redis.raw_set("setresp", lua.create_function(set_version)?)?;
    Ok(redis)
}

fn sha1hex(_: &Lua, arguments: MultiValue) -> mlua::Result<String> {
    let [value] = arguments.as_slices().0 else {
        return Err(ScriptError::reply("ERR wrong number of arguments"));
    };
    Ok(ScriptName::of(&text(value).unwrap_or_default()).to_string())
}

fn reply_table(lua: &Lua, field: &str, text: &[u8]) -> mlua::Result<Table> {
    let table = lua.create_table_with_capacity(0, 1)?;
    table.raw_set(field, lua.create_string(text)?)?;
    Ok(table)
}

const BAD_ARGUMENTS: &[u8] = b"ERR wrong number or type of arguments";

fn status_reply(lua: &Lua, arguments: MultiValue) -> mlua::Result<Table> {
    match arguments.as_slices().0 {
        [Value::String(text)] => reply_table(lua, "ok", &text.as_bytes()),
        _ => reply_table(lua, "err", BAD_ARGUMENTS),
    }
}

/// Treats the first word as the error code. A single word gets the code `ERR`.
fn error_reply(lua: &Lua, arguments: MultiValue) -> mlua::Result<Table> {
    let [Value::String(text)] = arguments.as_slices().0 else {
        return reply_table(lua, "err", BAD_ARGUMENTS);
    };
    let text = text.as_bytes();
    let text = text.strip_prefix(b"-").unwrap_or(&text);
    if text.contains(&b' ') {
        return reply_table(lua, "err", text);
    }
    reply_table(lua, "err", &[b"ERR ", text].concat())
}

/// Implements `redis.log`, which writes to the leader's diagnostic log.
fn log(lua: &Lua, arguments: MultiValue) -> mlua::Result<()> {
    if arguments.len() < 2 {
        return Err(ScriptError::reply("ERR redis.log() requires two arguments or more."));
    }
    let level = integer(lua, &arguments, 1, "log")
        .map_err(|_| ScriptError::reply("ERR First argument must be a number (log level)."))?;
    check_copies(lua, &arguments)?;
    let words: Vec<_> = arguments.iter().skip(1).filter_map(text).collect();
    let line = String::from_utf8_lossy(&words.join(&b' ')).into_owned();
    match level {
        0 => tracing::trace!(line, "a script says"),
        1 => tracing::debug!(line, "a script says"),
        2 => tracing::info!(line, "a script says"),
        3 => tracing::warn!(line, "a script says"),
        _ => return Err(ScriptError::reply("ERR Invalid debug level.")),
    }
    Ok(())
}

fn set_repl(lua: &Lua, arguments: MultiValue) -> mlua::Result<()> {
    if arguments.len() != 1 {
        return Err(ScriptError::reply("ERR redis.set_repl() requires one argument."));
    }
    if !(0..=3).contains(&integer(lua, &arguments, 1, "set_repl").unwrap_or(0)) {
        return Err(ScriptError::reply(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ));
    }
    Ok(())
}

/// The user of the running script, or `None` if unrestricted.
pub(super) struct ScriptUser(pub(super) Option<Arc<User>>);

/// Returns `true` if the script's user may run a command.
fn acl_check(lua: &Lua, arguments: MultiValue) -> mlua::Result<bool> {
    check_copies(lua, &arguments)?;
    let words = super::value::words(&arguments).unwrap_or_default();
    if words.is_empty() {
        return Err(ScriptError::reply(MISSING_COMMAND));
    }
    let Some(spec) = table::row_of(&words) else {
        return Err(ScriptError::reply("ERR Invalid command passed to redis.acl_check_cmd()"));
    };
    let user = lua.app_data_ref::<ScriptUser>().and_then(|data| data.0.clone());
    Ok(user.is_none_or(|user| user.check(spec, &words).is_ok()))
}
