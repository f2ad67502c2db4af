//! CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR.
//!
//! `resp/tracking.rs` tracks the reads and writes the invalidations. Invariant: a refused command
//! changes nothing. Source: <https://redis.io/commands/client-tracking>, Redis 7.2.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ordered::ColdSort;
use quorate_data::command::Error;
use quorate_data::command::arguments::parse_integer;

use super::super::connection::Connection;
use super::super::tracking::{Mode, Options, Tracking};
use super::{PortCommand, is, word};

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::later("client|tracking", 0, |connection, words| {
        Box::pin(tracking(connection, words))
    }),
    PortCommand::now("client|caching", 0, caching),
    PortCommand::now("client|trackinginfo", 0, tracking_info),
    PortCommand::now("client|getredir", 0, redirection),
];

/// Limits on the number and length of a client's prefixes. Each write is compared with all of them.
const PREFIXES_MAX: usize = 256;
const PREFIX_MAX: usize = 1024;

const MODE_SWITCH_HINT: &str =
    "before disabling tracking for this client, and then re-enabling it with a different mode.";

/// Parses the arguments of `CLIENT TRACKING`. Returns `None` for `OFF`.
///
/// ```text
/// CLIENT TRACKING <ON | OFF> [REDIRECT id] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]
/// ```
fn parse(
    words: &[Bytes],
    exists: impl Fn(u64) -> bool,
) -> Result<Option<(Options, Vec<Bytes>)>, String> {
    let mut options = Options::default();
    let mut prefixes = Vec::new();
    let mut is_broadcast = false;
    let mut is_opt_in = false;
    let mut is_opt_out = false;
    let mut rest = words.iter().skip(1);
    while let Some(option) = rest.next() {
        match &*option.to_ascii_lowercase() {
            b"bcast" => is_broadcast = true,
            b"optin" => is_opt_in = true,
            b"optout" => is_opt_out = true,
            b"noloop" => options.is_no_loop = true,
            b"prefix" if let Some(prefix) = rest.next() => prefixes.push(prefix.clone()),
            b"redirect" if let Some(id) = rest.next() => {
                if options.redirect.is_some() {
                    return Err("ERR A client can only redirect to a single other client".into());
                }
                let id = parse_integer(id).ok_or_else(|| Error::NotInteger.to_string())?;
                let id = u64::try_from(id).ok().filter(|id| exists(*id));
                options.redirect =
                    Some(id.ok_or("ERR The client ID you want redirect to does not exist")?);
            }
            _ => return Err(Error::Syntax.to_string()),
        }
    }
    if !is(word(words, 0), "on") {
        return if is(word(words, 0), "off") { Ok(None) } else { Err(Error::Syntax.to_string()) };
    }
    options.mode = match (is_broadcast, is_opt_in, is_opt_out) {
        (false, ..) if !prefixes.is_empty() => {
            return Err("ERR PREFIX option requires BCAST mode to be enabled".into());
        }
        (true, false, false) => Mode::Broadcast,
        (true, ..) => return Err("ERR OPTIN and OPTOUT are not compatible with BCAST".into()),
        (false, true, true) => {
            return Err("ERR You can't specify both OPTIN mode and OPTOUT mode".into());
        }
        (false, true, false) => Mode::OptIn,
        (false, false, true) => Mode::OptOut,
        (false, false, false) => Mode::Reads,
    };
    Ok(Some((options, prefixes)))
}

/// Rejects too many, too long or overlapping prefixes.
fn check_prefixes(old: &[Bytes], new: &[Bytes]) -> Result<(), String> {
    if old.len() + new.len() > PREFIXES_MAX || new.iter().any(|it| it.len() > PREFIX_MAX) {
        return Err(format!(
            "ERR a client can have {PREFIXES_MAX} prefixes of at most {PREFIX_MAX} bytes each"
        ));
    }
    for (index, prefix) in new.iter().enumerate() {
        let existing = old.iter().map(|other| ("an existing", other));
        let provided = new.iter().skip(index + 1).map(|other| ("another provided", other));
        let mut others = existing.chain(provided);
        if let Some((which, other)) =
            others.find(|(_, other)| other.starts_with(prefix) || prefix.starts_with(other))
        {
            let prefix = prefix.escape_ascii();
            let other = other.escape_ascii();
            return Err(format!(
                "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not overlap."
            ));
        }
    }
    Ok(())
}

async fn turn_on(
    connection: &mut Connection,
    options: Options,
    new: &[Bytes],
) -> Result<(), String> {
    let before = connection.tracking.as_deref();
    match (before.map(|it| it.options.mode), options.mode) {
        (Some(old), new) if (old == Mode::Broadcast) != (new == Mode::Broadcast) => {
            return Err(format!("ERR You can't switch BCAST mode on/off {MODE_SWITCH_HINT}"));
        }
        (Some(Mode::OptIn), Mode::OptOut) | (Some(Mode::OptOut), Mode::OptIn) => {
            return Err(format!("ERR You can't switch OPTIN/OPTOUT mode {MODE_SWITCH_HINT}"));
        }
        _ => check_prefixes(before.map(|it| it.tracker.prefixes()).unwrap_or_default(), new)?,
    }
    let shared = &connection.shared;
    let copy = shared.backend.require_copy().await?;
    let tracking = connection.tracking.get_or_insert_with(|| {
        Box::new(Tracking::new(shared.backend.track(), copy, options, Arc::clone(&shared.registry)))
    });
    (tracking.options, tracking.is_broken) = (options, false);
    new.iter().for_each(|prefix| tracking.tracker.add_prefix(prefix));
    if options.mode == Mode::Broadcast && new.is_empty() {
        tracking.tracker.add_prefix(b"");
    }
    if connection.is_in_exec {
        // The transaction's reads have already run, untracked.
        tracking.invalidate_all();
    }
    Ok(())
}

async fn tracking(connection: &mut Connection, words: &[Bytes]) {
    let exists = |id| connection.shared.registry.find(id).is_some();
    let parsed = parse(words.get(2..).unwrap_or_default(), exists);
    let result = match parsed {
        Ok(Some((options, prefixes))) => turn_on(connection, options, &prefixes).await,
        Ok(None) => {
            connection.tracking = None;
            Ok(())
        }
        Err(text) => Err(text),
    };
    connection.ok_or_error(result);
}

/// ```text
/// CLIENT CACHING <YES | NO>
/// ```
fn caching(connection: &mut Connection, words: &[Bytes]) {
    let Some(tracking) = &mut connection.tracking else {
        return connection.error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        );
    };
    let (answer, mode, name) = match word(words, 2) {
        answer if is(answer, "yes") => ("YES", Mode::OptIn, "OPTIN"),
        answer if is(answer, "no") => ("NO", Mode::OptOut, "OPTOUT"),
        _ => return connection.error(&Error::Syntax.to_string()),
    };
    if tracking.options.mode != mode {
        return connection.error(&format!(
            "ERR CLIENT CACHING {answer} is only valid when tracking is enabled in {name} mode."
        ));
    }
    tracking.has_caching = !connection.is_in_exec;
    connection.ok();
}

/// -1 without tracking, 0 without a redirection.
fn redirected_to(connection: &Connection) -> i64 {
    let id = connection.tracking.as_ref().map(|it| it.options.redirect.unwrap_or(0));
    id.map_or(-1, |id| id.try_into().unwrap_or(i64::MAX))
}

fn tracking_info(connection: &mut Connection, _: &[Bytes]) {
    let mut flags = vec!["off"];
    let mut prefixes = Vec::new();
    if let Some(tracking) = &connection.tracking {
        let Options { mode, is_no_loop, .. } = tracking.options;
        let all = [
            (true, "on"),
            (mode == Mode::Broadcast, "bcast"),
            (mode == Mode::OptIn, "optin"),
            (mode == Mode::OptIn && tracking.has_caching, "caching-yes"),
            (mode == Mode::OptOut, "optout"),
            (mode == Mode::OptOut && tracking.has_caching, "caching-no"),
            (is_no_loop, "noloop"),
            (tracking.is_broken, "broken_redirect"),
        ];
        flags = all.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect();
        prefixes = tracking.tracker.prefixes().to_vec();
        prefixes.cold_sort();
    }
    let id = redirected_to(connection);
    let mut reply = connection.reply();
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(id);
    reply.bulk(b"prefixes");
    reply.bulk_array(prefixes.iter());
}

fn redirection(connection: &mut Connection, _: &[Bytes]) {
    let id = redirected_to(connection);
    connection.reply().integer(id);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn parse_returns_consistent_options_or_an_error(
            first in "on|ON|off|\\PC{0,3}",
            rest in prop::collection::vec("bcast|OPTIN|optout|noloop|prefix|redirect|-?[0-9]{1,20}|\\PC{0,3}", 0..6),
        ) {
            let words: Vec<Bytes> = [first].into_iter().chain(rest).map(Bytes::from).collect();
            match parse(&words, |id| id == 7) {
                Ok(None) => prop_assert_eq!(&words[0], "off"),
                Ok(Some((options, prefixes))) => {
                    prop_assert!(options.redirect.is_none_or(|id| id == 7));
                    prop_assert!(prefixes.is_empty() || options.mode == Mode::Broadcast);
                }
                Err(text) => prop_assert!(text.starts_with("ERR ")),
            }
        }
    }
}
