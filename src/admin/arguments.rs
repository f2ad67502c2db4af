//! Command-line arguments and help texts of the operator commands.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use quorate_base::ids::Label;
use quorate_base::time::{Clock, Timestamp, duration_text};

const NODE_SELECTION_HELP: &str = "Without --http, --url or --cluster, this asks the fleet of QUORATE_URL. Without that variable it asks \
    http://127.0.0.1:7380, and if nothing listens there, the one cluster that runs on this machine.";

/// The command line of `npx quorate`.
#[derive(Debug, Parser)]
#[command(
    name = "quorate",
    version,
    about = "Inspect, back up, recover and test a quorate cluster"
)]
pub(super) struct Arguments {
    #[command(subcommand)]
    pub(super) command: AnyCommand,
}

/// The commands of `npx quorate`. [`Command`] is public and exhaustive, so it cannot grow.
#[derive(Debug, Subcommand)]
pub(super) enum AnyCommand {
    #[command(flatten)]
    Basic(Command),
    /// Replace the state of a stopped cluster with a backup
    Restore(Restore),
    /// Run a game several times on this machine, under cuts, delays and crashes
    Chaos(super::Chaos),
}

/// The arguments of `restore`.
#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// A file of `quorate backup`, an RDB file, or a store (`s3://...` or `file:///...`)
    /// [default with --at: the fleet's own store]
    #[arg(value_name = "FILE", required_unless_present = "at")]
    pub(super) file: Option<PathBuf>,
    #[arg(long, value_name = "TIME", value_parser = parse_time, help = TIME_HELP)]
    pub(super) at: Option<Timestamp>,
    /// The URL of a fleet. Other users can read a command line, so prefer the environment variable
    /// [default: QUORATE_URL]
    #[arg(long, value_name = "URL")]
    pub(super) url: Option<String>,
    /// The name of a cluster on this machine, or that of the fleet if its URL has none
    #[arg(long, value_name = "NAME", alias = "rendezvous")]
    pub(super) cluster: Option<Label>,
    /// The configuration file of the cluster's nodes, if they have one
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Print a new cluster secret, or a whole QUORATE_URL
    Keygen(Keygen),
    /// Check a QUORATE_URL from this machine: DNS, UDP both ways, packet size, secret, versions,
    /// round trips
    Doctor(Doctor),
    /// Show members, voters, leader, sessions and lag of a running cluster
    #[command(after_help = NODE_SELECTION_HELP)]
    Status(Status),
    /// Continue the cluster from one node, when the majority of the voters is gone for good
    #[command(after_help = NODE_SELECTION_HELP)]
    Recover(Recover),
    /// Write the whole state to a file: that of the running cluster, or else that in its store
    #[command(after_help = NODE_SELECTION_HELP)]
    Backup(Backup),
}

/// The flags that choose a node.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct NodeSelector {
    /// The HTTP port of a node, as IP:PORT or as a URL. It takes `recover` and `backup` from its
    /// own machine only
    #[arg(long, value_name = "ADDRESS", value_parser = http_url, conflicts_with_all = ["url", "cluster", "node"])]
    pub(super) http: Option<String>,
    /// The URL of a fleet. Other users can read a command line, so prefer the environment variable
    /// [default: QUORATE_URL]
    #[arg(long, value_name = "URL")]
    pub(super) url: Option<String>,
    /// The name of a cluster on this machine, or that of the fleet if its URL has none
    #[arg(long, value_name = "NAME", alias = "rendezvous")]
    pub(super) cluster: Option<Label>,
    /// The name or id of the node to ask [default: a ready node, or else the one with the newest
    /// log]
    #[arg(long, value_name = "NAME")]
    pub(super) node: Option<String>,
    #[command(flatten)]
    pub(super) access: HttpAccess,
}

/// The flags for an HTTP port with a password or with TLS.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct HttpAccess {
    /// A file with the password for the HTTP port. The user who runs the node needs none
    #[arg(long, value_name = "FILE")]
    pub(super) password_file: Option<PathBuf>,
    /// The user of the Redis port whose password that is
    #[arg(long, value_name = "NAME", requires = "password_file")]
    pub(super) user: Option<String>,
    /// For HTTPS: the authorities to trust, or the port's own certificate [default: the system's]
    #[arg(long, value_name = "FILE", requires = "http")]
    pub(super) tls_ca_cert_file: Option<PathBuf>,
    /// For HTTPS: a client certificate
    #[arg(long, value_name = "FILE", requires_all = ["http", "tls_key_file"])]
    pub(super) tls_cert_file: Option<PathBuf>,
    /// The key of the client certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    pub(super) tls_key_file: Option<PathBuf>,
}

/// Normalizes `HOST:PORT` or a URL to a URL without a trailing slash.
fn http_url(text: &str) -> Result<String, &'static str> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
    match scheme.to_ascii_lowercase().as_str() {
        scheme @ ("http" | "https") => Ok(format!("{scheme}://{}", rest.trim_end_matches('/'))),
        _ => Err("give IP:PORT, or an http:// or https:// URL; a quorate:// URL goes after --url"),
    }
}

const TIME_HELP: &str = "Use the state that the store had at this time: 2026-03-01T12:00:07Z, the same with an offset such as +01:00, a Unix time, or a time ago such as 10m";

/// Parses the forms of [`TIME_HELP`]. A time without a zone is refused, since it would be a guess.
fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    let now = Clock::system().now();
    let millis = match (text.parse::<f64>(), duration_text::parse(text.trim_end_matches(" ago"))) {
        // Seconds reach this number only after the year 5000.
        (Ok(number), _) if number >= 1e11 => text.parse().ok(),
        // That is a date or a duration without its unit, rather than a time before 2001.
        (Ok(number), _) if number < 1e9 => None,
        (Ok(seconds), _) => Duration::try_from_secs_f64(seconds).ok().map(|it| it.as_millis()),
        (_, Ok(ago)) => u128::from(now.as_millis()).checked_sub(ago.as_millis()),
        _ => Timestamp::from_rfc3339(text).map(|it| it.as_millis().into()),
    };
    match millis.and_then(|it| u64::try_from(it).ok()).map(Timestamp::from_millis) {
        Some(time) if time <= now => Ok(time),
        Some(_) => Err("that time is in the future"),
        None => Err("give a time with its zone, such as 2026-03-01T12:00:07Z, or one such as 10m"),
    }
}

/// The flags of `keygen`.
#[derive(Clone, Debug, Args)]
pub struct Keygen {
    /// Print a QUORATE_URL for these seeds: HOST[:PORT][,HOST[:PORT]]...[/CLUSTER][?option=value].
    /// If your game names its cluster, give that name, as in game.internal/my-game
    #[arg(long, value_name = "HOSTS", num_args = 0..=1, default_missing_value = "127.0.0.1")]
    pub(super) url: Option<String>,
}

/// The arguments of `doctor`.
#[derive(Clone, Debug, Args)]
pub struct Doctor {
    /// The URL to check [default: QUORATE_URL, or else the one cluster that runs on this machine]
    #[arg(value_name = "URL")]
    pub(super) url: Option<String>,
    /// The URL to check, given as a flag
    #[arg(id = "flag", long = "url", value_name = "URL", conflicts_with = "url")]
    pub(super) flag: Option<String>,
    /// The name of a cluster on this machine, or that of the fleet if its URL has none
    #[arg(long, value_name = "NAME", alias = "rendezvous")]
    pub(super) cluster: Option<Label>,
    /// Read the whole copy in the fleet's store, however large it is
    #[arg(long)]
    pub(super) verify: bool,
}

/// The flags of `status`.
#[derive(Clone, Debug, Args)]
pub struct Status {
    #[command(flatten)]
    pub(super) choice: NodeSelector,
    /// Print the status as JSON
    #[arg(long)]
    pub(super) json: bool,
    /// List each light node, instead of one row for each host
    #[arg(long)]
    pub(super) all: bool,
    /// Refresh every two seconds, until Ctrl-C
    #[arg(long, conflicts_with = "json")]
    pub(super) watch: bool,
}

/// The flags of `recover`.
#[derive(Clone, Debug, Args)]
pub struct Recover {
    #[command(flatten)]
    pub(super) choice: NodeSelector,
    /// Only say which state the cluster would continue from, and how old it is
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask whether the silent voters are gone for good
    #[arg(long)]
    pub(super) yes: bool,
}

/// The arguments of `backup`.
#[derive(Clone, Debug, Args)]
pub struct Backup {
    /// The file to write
    #[arg(value_name = "FILE")]
    pub(super) file: PathBuf,
    #[command(flatten)]
    pub(super) choice: NodeSelector,
    /// The format of the file
    #[arg(long, value_enum, default_value_t)]
    pub(super) format: Format,
    #[arg(long, value_name = "TIME", value_parser = parse_time, help = TIME_HELP, conflicts_with_all = ["http", "node"])]
    pub(super) at: Option<Timestamp>,
}

/// The format of a backup. `serve --restore` reads all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// The whole state, for another quorate cluster
    #[default]
    Quorate,
    /// An RDB file for Redis 5 and later; streams need Redis 7
    Rdb,
    /// An RDB file for Valkey 9, which stores expiring hash fields differently from Redis
    Valkey,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_a_zone_and_lies_in_the_past() {
        let noon = Timestamp::from_millis(1_709_294_407_000);
        for text in [
            "2024-03-01T12:00:07Z",
            "2024-03-01 13:30:07+01:30",
            "2024-03-01T07:00:07.000-0500",
            "2024-03-01T12:00:07+00",
            "1709294407",
            "1709294407000",
        ] {
            assert_eq!(parse_time(text), Ok(noon), "{text}");
        }
        assert_eq!(parse_time("2024-03-01T12:00Z"), parse_time("2024-03-01T12:00:00Z"));
        assert!(parse_time("10m ago").unwrap() < parse_time("5s").unwrap());
        for text in [
            "",
            "2024-03-01T12:00:07",
            "2024-03-01",
            "9999-01-01T00:00:00Z",
            "-1",
            "20240301",
            "NaN",
            "é",
        ] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
