//! Command-line arguments and help texts of the operator commands.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use quorate_base::ids::Label;
use quorate_base::time::{Clock, Timestamp, duration_text};

const NODE_SELECTION_HELP: &str = "Without --http, --url or --cluster, this asks the fleet of QUORATE_URL. Without that variable it asks \
    http://127.0.0.1:7380, and if nothing listens there, the one cluster that runs on this machine.";

const ENV_FILE_HELP: &str = "The commands take missing variables from the file .env.NODE_ENV or .env in the working directory, \
    and say so. NODE_ENV defaults to development. restore, recover, reset and chaos need the variables in the environment.";

/// The command line of `npx quorate`.
#[derive(Debug, Parser)]
#[command(
    name = "quorate",
    version,
    about = "Inspect, back up, recover and test a quorate cluster",
    after_help = ENV_FILE_HELP
)]
pub(super) struct Arguments {
    #[command(subcommand)]
    pub(super) command: Command,
}

/// The arguments of `restore`.
#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// A file of `quorate backup`, an RDB file, or a store (`s3://...` or `file:///...`)
    /// [default with --at: the fleet's own store]
    ///
    /// Stop all processes on all machines first; the command fails if it finds the cluster running.
    /// Run it on one machine as the game's user, and name the cluster with `QUORATE_URL` or
    /// `--cluster`. The cluster may have another secret, name and addresses than the one that the
    /// backup comes from. That other cluster may keep running, provided that the two do not share a
    /// store's prefix.
    ///
    /// Without a store, start a process on this machine first. It need not wait for the other
    /// machines. Start those when it is ready. With a store, the command replaces the stored copy,
    /// so you can start the machines in any order.
    ///
    /// The backup replaces the state on all machines. A backup is restored only into an empty data
    /// folder, so move all data folders aside. A node that still has one from before the restore
    /// stops.
    ///
    /// Bound state, such as room listings, is not restored. Saved rooms and other claims are. So
    /// the matches of the backup come back, and their `onLeave` and `onDispose` can run a second
    /// time.
    ///
    /// To start from another store's copy, give that store's address. Your URL must have that
    /// fleet's secret, as its first or second one. `quorate serve --help` lists the limits of RDB
    /// files, under `--restore`.
    #[arg(value_name = "FILE", required_unless_present = "at")]
    pub(super) file: Option<PathBuf>,
    /// Use the state that the store had at this time: `2026-03-01T12:00:07Z`, the same with an
    /// offset such as `+01:00`, a Unix time, or a time ago such as `10m`.
    ///
    /// The store keeps the states of the last day, or of the URL's `store_history`. The next start
    /// has the writes up to this time, by the leader's clock. Check the time that the command
    /// prints: it is earlier if the fleet was down then, or if the history lacks a part. Keys whose
    /// TTL has run out since are gone. The replaced state stays in the history, so you can restore
    /// again with another time.
    ///
    /// A state from before a change of secret needs the old secret as the second one in the URL.
    /// The history does not replace backups, because it is in the same bucket as the current copy.
    #[arg(long, value_name = "TIME", value_parser = parse_time, help = TIME_HELP)]
    pub(super) at: Option<Timestamp>,
    /// The URL of a fleet. Other users can read a command line, so prefer the environment variable
    /// [default: QUORATE_URL]
    #[arg(long, value_name = "URL")]
    pub(super) url: Option<String>,
    /// The name of a cluster on this machine, or that of the fleet if its URL has none
    #[arg(long, value_name = "NAME", alias = "rendezvous")]
    pub(super) cluster: Option<Label>,
    /// The configuration file of the cluster's nodes, if they have one.
    ///
    /// For Node.js, write the text of the option `config` into a file. To restore into a data
    /// folder, the file must set `node.data_dir`.
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// Do not ask before a state is replaced. Without a terminal, a fleet needs this flag, and so
    /// does a cluster that has a state on this machine
    #[arg(long)]
    pub(super) yes: bool,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Print a new cluster secret, or a whole QUORATE_URL
    Keygen(Keygen),
    /// Check a `QUORATE_URL` from this machine: DNS, UDP both ways, packet size, secret, versions,
    /// round trips.
    ///
    /// The command does not join the cluster. It uses the UDP port that the next process on this
    /// machine would get, and so tests the same firewall rule. It exits with code 1 if a check
    /// fails. A seed on which no node runs yet counts as a failure, and so do seeds that are in
    /// different clusters. It then prints the verdict on the cluster's health, and fails if that is
    /// critical.
    ///
    /// If the fleet has a store, the first line is about that. The command writes, reads, lists and
    /// deletes a test object, and checks that conditional writes work. For a new store, the line
    /// ends with "it has no state yet". Once the fleet uses the store, it names the owner, and ends
    /// with "its copy is complete up to TIME, and its lease is held". A warning follows if a node
    /// that started here could not use the store.
    ///
    /// Run it before you roll out a new store. A process without credentials does not start. But
    /// until the store is in use, one with wrong credentials joins and serves, and the fleet only
    /// reports that the store "is not in use".
    Doctor(Doctor),
    /// Show members, voters, leader, sessions and lag of a running cluster.
    ///
    /// It begins with the verdict on the cluster's health, and has the last decision on who votes.
    /// It needs neither a leader nor an HTTP port. This is the view of one node; only the leader's
    /// says when the feature level will rise, so ask that one with `--json --node ID`.
    #[command(after_help = NODE_SELECTION_HELP)]
    Status(Status),
    /// Run Redis commands on the cluster, and print the replies as redis-cli does.
    ///
    /// It needs no Redis port, and has all rights. Without a command, it runs each line of its
    /// input. A single command exits with code 1 if its reply is an error.
    Cli(super::Cli),
    /// Open a Redis port on this machine that leads to the cluster, until Ctrl-C.
    ///
    /// Use it for redis-cli, with its `--scan` and `--bigkeys`, and for graphical clients. The port
    /// is on loopback. Without `--password-file`, every user of this machine has the rights of the
    /// Redis user `default` there. A node whose own Redis port needs a login refuses that.
    ///
    /// It serves up to 32 clients. Each connection goes to one node. If that node stops, the
    /// connection closes, and the next one goes to another node. Only that node's password counts,
    /// so set one on every node. The limits under `[resp]` in its configuration do not apply here
    /// or to `cli`, which both have the default limits.
    Proxy(super::Proxy),
    /// Show the commands of all processes as they happen, until Ctrl-C.
    ///
    /// Each line has the process, and then what Redis' `MONITOR` shows. The client `game:0` is the
    /// Rust or Node.js API. `quorate.search` is a search among the rooms, and `quorate.claim`,
    /// `quorate.save` and `quorate.release` concern a claim or a movable room.
    ///
    /// The lines of one process are in order, but those of different ones need not be. A process
    /// that starts later appears within a few seconds. No process waits for the output: if 4 MiB of
    /// its lines are unread, it drops further ones, and a `quorate.lost` line counts them.
    Monitor(super::Monitor),
    /// Show the number and the size of the keys by prefix, the largest first.
    ///
    /// The sizes are those that count towards the limit of the state. The command reads one
    /// replica's copy, so it needs no leader.
    Keys(super::Keys),
    /// Continue the cluster from one node, when the majority of the voters is gone for good.
    ///
    /// Make sure that the missing machines are really gone, because writes that only they had are
    /// lost. Leave the surviving processes running. The cluster continues from the newest log or
    /// journal that can be reached, and all reachable nodes follow. The report gives the number of
    /// keys, the age of their last change, and what may be lost. If no copy is left, it says that
    /// every key is lost, and an empty cluster begins.
    ///
    /// The command asks first, and warns if most voters are silent, since they may only be cut off.
    /// Without a terminal it needs `--yes`. It is refused if a leader still has a majority, or if a
    /// node is alive but cannot be asked. With a store, it also considers the stored copy, and is
    /// refused until the lease has expired.
    ///
    /// It also ends the wait of a new fleet for a listed machine that does not answer. The cluster
    /// then begins empty, and yields if that machine brings a state.
    ///
    /// To choose the node yourself, add `--node` or `--http`. Compare the nodes' status, and take
    /// the highest `raft.last_log_term`; among equals, take the highest `raft.last_log`.
    ///
    /// The command waits for the result for up to 10 minutes, or 30 s if it asks an HTTP port. A
    /// recovery that has begun goes on after that, so check `quorate status` before you try again.
    ///
    /// Afterwards, the movable rooms of the lost machines continue from the last saves that the
    /// survivors have. Their other rooms and their bound state are gone. By default, the survivors
    /// have disconnected the players of their own movable rooms too. Those return if their clients
    /// are still trying, and must otherwise join anew.
    ///
    /// Start replacements with the same URL, and check that the voters are spread over them. Remove
    /// the lost addresses from DNS or the URL even if you replace nothing, and keep the secret and
    /// the name. If a lost machine returns, its nodes discard their state and join. A node with a
    /// data folder stops with an error instead, unless the fleet has a store.
    #[command(after_help = NODE_SELECTION_HELP)]
    Recover(Recover),
    /// Write the whole state to a file: that of the running cluster, or else that in its store.
    ///
    /// The file has every write that was acknowledged before the backup began. The cluster must
    /// have a leader, and keeps serving meanwhile. The file's folder must exist. The command writes
    /// `FILE.quorate-part`, reads it back to verify it, and only then replaces an existing file.
    /// The backup is not encrypted; on Linux and macOS, only its owner can read it.
    ///
    /// If no node answers, the command reads the fleet's store instead, says so, and still exits
    /// with code 0. That backup has only what the store has, and after a crash a machine may have
    /// later writes. It does not do this with `--http` or `--node`. With `--at`, it always reads
    /// the store, while the fleet may keep running; `quorate restore --help` has the limits of
    /// that.
    #[command(after_help = NODE_SELECTION_HELP)]
    Backup(Backup),
    /// Delete the state that a stopped cluster has on this machine.
    ///
    /// Run it as the cluster's user, with the same `QUORATE_RENDEZVOUS`, and on each of its
    /// machines. A machine that keeps its copy brings the state back. The command deletes neither a
    /// data folder nor the copy in a store, and leaves backups and the files of a split alone.
    ///
    /// It lists what it will delete, and asks first. Without a terminal it needs `--yes`. Without
    /// an argument, it chooses the fleet of `QUORATE_URL`, or else the machine's only state.
    Reset(Reset),
    /// Replace the state of a stopped cluster with a backup
    Restore(Restore),
    /// Run a game several times on this machine, under cuts, delays and crashes
    Chaos(super::Chaos),
}

/// The arguments of `reset`.
#[derive(Clone, Debug, Args)]
pub struct Reset {
    /// The cluster's folder, as the node's log names it, or the cluster's name
    #[arg(value_name = "FOLDER", conflicts_with_all = ["url", "cluster"])]
    pub(super) folder: Option<PathBuf>,
    /// The URL of a fleet [default: QUORATE_URL]
    #[arg(long, value_name = "URL")]
    pub(super) url: Option<String>,
    /// The name of a cluster, whatever its secret is
    #[arg(long, value_name = "NAME")]
    pub(super) cluster: Option<Label>,
    /// Do not ask
    #[arg(long)]
    pub(super) yes: bool,
}

/// The flags that choose a node.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct NodeSelector {
    /// The HTTP port of a node, as IP:PORT or as a URL. It takes `recover` and `backup` from its
    /// own machine only.
    ///
    /// Use this if the nodes have certificates from PEM files in place of a secret.
    #[arg(long, value_name = "ADDRESS", value_parser = http_url, conflicts_with_all = ["url", "cluster", "node"])]
    pub(super) http: Option<String>,
    #[command(flatten)]
    pub(super) fleet: FleetSelector,
    #[command(flatten)]
    pub(super) access: HttpAccess,
}

/// The flags that choose a node, which is reached through its cluster port.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct FleetSelector {
    /// The URL of a fleet. Other users can read a command line, so prefer the environment variable
    /// [default: QUORATE_URL]
    ///
    /// `QUORATE_SECRET` also stands for a URL. If the cluster's name is only in your game's code,
    /// and the game does not run on this machine, add `--cluster`. For nodes that are configured
    /// with seeds or with their own `node.lock_dir`, use `quorate://SECRET@IP:PORT/CLUSTER`.
    #[arg(long, value_name = "URL")]
    pub(super) url: Option<String>,
    /// The name of a cluster on this machine, or that of the fleet if its URL has none.
    ///
    /// To find a cluster on this machine, run the command as the game's user, with the same
    /// `QUORATE_RENDEZVOUS`. For a systemd service, set that to `quorate` in its state directory.
    #[arg(long, value_name = "NAME", alias = "rendezvous")]
    pub(super) cluster: Option<Label>,
    /// The name, id or process id of the node to ask [default: a ready node, or else the one with the
    /// newest log]
    #[arg(long, value_name = "NAME")]
    pub(super) node: Option<String>,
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
    // In a URL, a lone number is an IP address, which would get the request and its password.
    if rest.trim_end_matches('/').parse::<u32>().is_ok() {
        return Err("give the address before the port, as in 127.0.0.1:7380");
    }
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
    /// Read the whole copy in the fleet's store, however large it is.
    ///
    /// Without this flag, a copy of up to 4 MiB is loaded as a start would load it, and of a larger
    /// one only the listing is checked. The history is not checked in either case.
    #[arg(long)]
    pub(super) verify: bool,
}

/// The flags of `status`.
#[derive(Clone, Debug, Args)]
pub struct Status {
    #[command(flatten)]
    pub(super) choice: NodeSelector,
    /// Print the status as JSON.
    ///
    /// Use this in scripts: its keys are stable, while the wording of the text can change. It is
    /// the JSON of `/status`. For a light node, whose role is `observer`, `node.copy` and
    /// `members[].copy` are false, and `node.gateway` is the id of its gateway, which is null on
    /// other nodes. `counts` has `members`, `alive`, `replicas`, `replicas_alive`, `light`, and
    /// `served`, the number of light nodes whose gateway this node is. On a replica,
    /// `store.copy_age_ms` is the age of the copy in the store. `health` has the `severity` and the
    /// `notices` of the verdict. `members[].state` tells a process that has `left` from one that has
    /// `died` or is `gone`.
    ///
    /// Unless the node is asked through its HTTP port, `set_aside` has the `id` and `reason` of up
    /// to 25 rooms that are set aside because they have brought a process down, if there are any.
    /// If they cannot be read within 500 ms, `set_aside_unknown` has the cause instead.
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
    /// Do not ask whether the missing machines are gone for good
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
    /// The format of the file.
    ///
    /// An RDB file leaves out bound state, and loads in Redis 5 and later. If it has streams or
    /// functions, it needs Redis 7. If it has hash fields that expire, it needs Redis 7.4, or the
    /// format `valkey` for Valkey 9.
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

    #[test]
    fn a_port_without_an_address_is_refused() {
        for text in ["7380", "http://7380/"] {
            assert!(http_url(text).is_err(), "{text}");
        }
        assert_eq!(http_url("127.0.0.1:7380").as_deref(), Ok("http://127.0.0.1:7380"));
    }
}
