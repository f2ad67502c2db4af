//! What each command of the program does.
//!
//! Maps arguments to an exit code. Uses the public API of the library only. Invariant: wrong usage or
//! configuration is [`Failure::Usage`], whatever else goes wrong is [`Failure::Fatal`], and each is one line.

pub(crate) mod arguments;
pub(crate) mod backup;
pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod files;
pub(crate) mod follow;
mod operator;
pub(crate) mod recover;
pub(crate) mod serve;
pub(crate) mod settings;
pub(crate) mod status;

use std::io::{self, Write};

use quorate::node::StartError;
use quorate::node::config::Url;
use quorate::rendezvous;
use quorate::transport::Secret;
use rand::TryRng;
use rand::rngs::SysRng;

/// Why the program ends without having done what was asked.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The user must change a flag or a file, or free an address. Exit code 2.
    Usage(String),
    /// The usage was right, but the command failed or the node stopped. Exit code 1.
    Fatal(String),
}

impl Failure {
    /// Classifies an error of a node's start.
    pub(crate) fn of_node(error: &StartError) -> Self {
        let text = error.to_string();
        if error.is_configuration() { Self::Usage(text) } else { Self::Fatal(text) }
    }

    /// Classifies an error of a start by rendezvous or by URL.
    pub(crate) fn of_meeting(error: &rendezvous::Error) -> Self {
        let text = error.to_string();
        if error.is_configuration() { Self::Usage(text) } else { Self::Fatal(text) }
    }
}

/// Draws 32 secure random bytes.
pub(crate) fn random_bytes() -> Result<[u8; 32], Failure> {
    let mut bytes = [0; 32];
    SysRng.try_fill_bytes(&mut bytes).map_err(|error| {
        Failure::Fatal(format!("the operating system gives no random bytes: {error}"))
    })?;
    Ok(bytes)
}

/// Makes a new cluster secret, 64 hexadecimal digits, and a line end. With `hosts`, a URL that has it.
pub(crate) fn keygen(hosts: Option<&str>) -> Result<String, Failure> {
    let secret = Secret::generate(random_bytes()?).to_text();
    let Some(hosts) = hosts else { return Ok(format!("{secret}\n")) };
    let url = format!("quorate://{secret}@{hosts}\n");
    url.parse::<Url>().map(|_| url).map_err(|error| Failure::Usage(error.to_string()))
}

/// Writes an answer to standard output.
pub(crate) fn answer(text: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    written.map_err(|error| Failure::Fatal(format!("cannot write to standard output: {error}")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn keygen_makes_a_secret_that_a_node_takes_and_never_the_same() {
        let (one, other) = (keygen(None).unwrap(), keygen(None).unwrap());
        assert!(one.len() == 65 && one.ends_with('\n') && one != other);
        assert!(Secret::from_text(&one).is_ok());
        assert!(
            keygen(Some("a,b/game")).unwrap().parse::<Url>().is_ok()
                && keygen(Some("a b")).is_err()
        );
    }

    #[test]
    fn manual_lists_every_command_that_exists_and_no_other() {
        let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for spec in quorate::command::table::all() {
            groups.entry(spec.group).or_default().push(spec.name.to_uppercase());
        }
        let mut table = String::from("| group | commands |\n|---|---|\n");
        for (group, names) in groups {
            table.push_str(&format!("| {group} | {} |\n", names.join(" ")));
        }
        let page = include_str!("../../docs/redis-commands.md");
        let listed = page.split("<!-- commands -->\n").nth(1).unwrap_or_default();
        assert!(
            listed == table,
            "docs/redis-commands.md lists\n{listed}\nand the table of commands has\n{table}"
        );
    }
}
