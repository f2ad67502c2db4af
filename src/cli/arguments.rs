//! Command-line arguments and help texts.
//!
//! An omitted flag is `None` or empty, so that it does not override the configuration file.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use quorate::node::config::ClusterConfig;
use quorate::time::duration_text;
use serde::de::IntoDeserializer;
use serde::de::value::StrDeserializer;

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(
    name = "quorate",
    version,
    about = "An embedded cluster for game servers: shared state and messages, with the Redis protocol",
    after_help = "Without a command, quorate runs `serve`: a one-node cluster with the Redis port on 127.0.0.1:6379 and \
                  the HTTP port on 127.0.0.1:7380.\n\
                  With QUORATE_URL the node joins that fleet, and takes the next free ports if these are in use.\n\
                  Logs go to standard error; QUORATE_LOG sets their level (error, warn, info, debug, trace), and \
                  QUORATE_LOG_FORMAT=json writes them as JSON.",
    args_conflicts_with_subcommands = true
)]
pub(crate) struct Arguments {
    /// The subcommand. Defaults to `serve`.
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// The flags of `serve` when no command is named.
    #[command(flatten)]
    pub(crate) serve: Serve,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run one node.
    ///
    /// The node prints a line such as `ready node=0a4b53e8c1f20 cluster=127.0.0.1:7371
    /// resp=127.0.0.1:6379 http=127.0.0.1:7380` when its ports are open. It may still be catching
    /// up then; `/readyz` on the HTTP port returns 200 once it can serve. While its seeds refuse
    /// it, it logs an error instead. `/healthz` returns 200 as long as the process runs, even while
    /// it waits for DNS. Use `/healthz` for a liveness check, and `/readyz` only to route traffic.
    ///
    /// With `QUORATE_URL`, the node joins that fleet. If your game names its cluster, the URL must
    /// have that name too, or the node assumes the name `quorate` and is refused. If the default
    /// Redis and HTTP ports are in use, it takes the next free ones. A node that also has another
    /// secret of its own refuses to start.
    ///
    /// The state stays in a journal in the user's state folder, or in `QUORATE_RENDEZVOUS`, until
    /// `quorate reset` deletes it. Servers without peers each have their own, which they find again
    /// by the address of their Redis port, or else by their working directory.
    ///
    /// SIGTERM or SIGINT stops the node. It hands its leadership and its vote over, and only then
    /// closes its Redis port. A write that has begun still gets its reply, so a client that reads
    /// its replies can safely send its unanswered writes to another node. If another node or the
    /// store must first receive the state, the node waits without a timeout. A second signal ends
    /// it at once, and the cluster may then lose its majority or its state.
    ///
    /// The exit code is 0 after a clean shutdown, and 2 for a wrong flag or setting, such as a port
    /// that is in use. It is 1 in all other cases, which include a second signal, and a last
    /// process that could not save the state.
    ///
    /// The program raises its limit of open files to fit `resp.clients_max`. If it cannot, it logs
    /// a warning and admits fewer clients.
    Serve(Box<Serve>),
    /// Run a whole cluster in one process, to try quorate
    Dev(Dev),
    #[command(flatten)]
    Admin(Box<quorate::internal::admin::Command>),
    /// Migrate from a running Redis to the cluster, or back, without downtime.
    ///
    /// With a Redis URL, this runs a node with a bridge, which copies keys and functions from Redis
    /// as a replica would, and relays pub/sub messages both ways. It takes the flags and variables
    /// of `serve`. Without a URL, the command shows or controls a running bridge through its HTTP
    /// port. Run it on the bridge's machine, and add `--http` if that port is not the default one.
    /// `docs/redis/migration.md` has the steps.
    ///
    /// The source must be a single master, up to Redis 8.12 or Valkey 9.2, that allows `PSYNC`. The
    /// cluster must be empty, and can have only one bridge, whose node must be able to keep a copy
    /// of the state. The bridge's Redis user needs access to all keys and channels, every command
    /// that your programs use, the pub/sub commands, and `PSYNC`, `REPLCONF`, `INFO`, `CLIENT`,
    /// `PING` and `SELECT`. For writing back, it also needs `RESTORE`, `UNLINK`, `SCAN`, `SCRIPT`
    /// and `FUNCTION`.
    ///
    /// If an earlier trial has left data in the cluster, choose another cluster name.
    ///
    /// Until the promotion, the bridge forwards its clients' commands to Redis, and you can go back
    /// by pointing them at Redis and stopping the node. The other nodes answer writes with
    /// `READONLY`, and their reads lag behind Redis. While a snapshot loads, they can return a mix
    /// of old and new keys.
    ///
    /// If the connection to Redis breaks, the bridge resumes where it stopped, or loads a new
    /// snapshot over the existing keys. If both together would exceed the memory limit, it empties
    /// the cluster first. If the bridge's node dies, its clients are disconnected; start a new
    /// bridge, which resumes and applies nothing twice. If Redis dies before the promotion,
    /// commands fail and messages are not relayed. If Redis restarts empty, the cluster is emptied
    /// too.
    ///
    /// Keys that were written through Redis are not bound, so they stay when their writer dies. A
    /// large stream loses those pending entries whose messages were already deleted from it. The
    /// cluster knows only the scripts that have passed through the bridge, and answers `NOSCRIPT`
    /// for others after the promotion.
    ///
    /// Only a user with all permissions can run scripts at the bridge, because Redis runs them as
    /// the bridge's own user. If the bridge loads snapshots again and again, raise
    /// `repl-backlog-size` and `client-output-buffer-limit replica` in Redis. In Redis 8.8 and
    /// 8.10, a trim with `ACKED` can leave other acknowledged entries on a replica than on the
    /// master, which also applies to a bridge.
    ///
    /// The reply of `PUBLISH` counts the subscribers on its own side, and the bridge as one. While
    /// Redis answers `PUBSUB`, it sees up to 256 of the cluster's subscribers for each channel,
    /// about 100 ms late. Sharded messages (`SPUBLISH`) are relayed only while the cluster follows
    /// Redis.
    Follow(Box<Follow>),
    /// Check a configuration file and say what is wrong with it
    CheckConfig(CheckConfig),
}

/// The flags of `serve`. A flag overrides the file, and the file overrides the default.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Serve {
    /// The configuration file; config/node.toml in the sources explains every key
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// The URL of the fleet, the same on every machine:
    /// quorate://SECRET@HOST[:7370][,HOST]...[/CLUSTER][?option=value]. Other users can read a
    /// command line, so prefer the environment variable [default: QUORATE_URL]
    #[arg(id = "fleet", long = "url", value_name = "URL", conflicts_with_all = ["seeds", "secret_file"])]
    pub(crate) fleet: Option<String>,
    /// Only join an existing cluster; never bootstrap a new one
    #[arg(long)]
    pub(crate) join_only: bool,
    /// Never become a voter
    #[arg(long)]
    pub(crate) no_vote: bool,
    /// The name of this node in status and logs
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// The UDP address on which other nodes reach this one [default: 127.0.0.1 and any free port]
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) listen: Option<SocketAddr>,
    /// The address that other nodes dial, if it differs from --listen
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) advertise: Option<SocketAddr>,
    /// The host this node runs on; votes are spread over hosts [default: the machine's host name]
    #[arg(long, value_name = "NAME")]
    pub(crate) host: Option<String>,
    /// The zone of the host; votes are spread over zones first
    #[arg(long, value_name = "NAME")]
    pub(crate) zone: Option<String>,
    /// A node to join through; may be given several times.
    ///
    /// Seeds and `--secret-file` configure a cluster without a URL. Every node needs the same
    /// secret file, and the address of at least one other node.
    #[arg(long = "seed", value_name = "HOST:PORT")]
    pub(crate) seeds: Vec<String>,
    /// Form the cluster NAME with this user's other processes on this machine.
    ///
    /// They find each other through the folder of their journals. To run several nodes, add `--resp
    /// 127.0.0.1:0 --http 127.0.0.1:0`, where port 0 means any free port.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["seeds", "bootstrap_expect", "data_dir", "restore"])]
    pub(crate) rendezvous: Option<String>,
    /// Let the state on this machine expire once no process has run here for this long; 0s keeps
    /// nothing [default: no limit]
    #[arg(long, value_name = "TIME", conflicts_with = "data_dir", value_parser = duration)]
    pub(crate) keep_state: Option<Duration>,
    /// How many nodes must meet before they bootstrap a new cluster; with `fleet`, a node
    /// bootstraps if none of its seeds is in a cluster
    ///
    /// This prevents separate clusters at the very first start. That matters most with data
    /// folders, because two established clusters with data folders do not merge.
    #[arg(long, value_name = "N", value_parser = ClusterConfig::parse_bootstrap_expect)]
    pub(crate) bootstrap_expect: Option<u16>,
    /// The file with the cluster secret, as `quorate keygen` writes it
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Keep the log and the snapshots in this folder, so that no acknowledged write is lost in a
    /// power cut of all nodes.
    ///
    /// Each process needs its own folder. It also holds the node's id, so the node keeps its
    /// identity under a new address. Use a URL or seeds even on one machine, where the host can be
    /// 127.0.0.1; otherwise each process is a cluster of its own. If the disk is full, fails or is
    /// damaged, the node stops with an error that names the file and the cause.
    ///
    /// While any member has a data folder, only such nodes vote. The cluster therefore halts while
    /// most of them are down, however many other nodes run.
    ///
    /// The folder may also hold your own files. If quorate needs a name that one of them has, it
    /// fails with an error that names the file.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Start a new cluster from a backup or from a Redis RDB file; other nodes join it through the
    /// URL or --seed.
    ///
    /// Use this for one start of one process, and never leave it in a service definition. A data
    /// folder must be empty, and a server without peers must have no state. To read a file in a
    /// separate node, add `--keep-state 0s`, and unset `QUORATE_URL`, `QUORATE_SECRET` and
    /// `QUORATE_STORE`. See `quorate restore --help` for what a backup brings back.
    ///
    /// RDB files of Redis 2.4 to 8.12 and of Valkey up to 9.2 are accepted, including their
    /// functions. A file is refused if it has a later RDB version, a key of a type that quorate
    /// lacks, a slot that Valkey was importing, a string larger than `cluster.value_max`, or a
    /// function library that does not load. So is one that Valkey has compressed as a whole.
    ///
    /// Module data outside keys, the marks of `BLESS` and the records of `XADD ... IDMP` are
    /// skipped. Pending entries of streams keep their age, and those that `XNACK` has released can
    /// be claimed at once. If the file has keys in another database than 0, or under a prefix, a
    /// warning names the options that a presence needs to see them.
    #[arg(long, value_name = "FILE")]
    pub(crate) restore: Option<PathBuf>,
    /// How many threads serve clients and other nodes; one uses the least CPU, more handle more
    /// clients at once [default: 1]
    ///
    /// With more than one, commands that were sent on different connections can run in another
    /// order than they were sent in. See `docs/redis/clients.md`.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) threads: Option<u16>,
    /// The TCP address of the Redis port [default: 127.0.0.1:6379]
    #[arg(long, value_name = "IP:PORT", conflicts_with = "no_resp")]
    pub(crate) resp: Option<SocketAddr>,
    /// The host name that SENTINEL and CLUSTER give for this node in place of its IP address
    #[arg(long, value_name = "NAME", conflicts_with = "no_resp")]
    pub(crate) resp_host: Option<String>,
    /// Also serve Redis clients on a unix socket at this path
    #[arg(long, value_name = "PATH", conflicts_with = "no_resp")]
    pub(crate) unix_socket: Option<PathBuf>,
    /// Serve the Redis port with TLS only, with the certificate chain in this PEM file; changed
    /// files are read again
    #[arg(long, value_name = "FILE", requires = "tls_key_file")]
    pub(crate) tls_cert_file: Option<PathBuf>,
    /// The PEM file with the key of that certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    pub(crate) tls_key_file: Option<PathBuf>,
    /// Require client certificates, signed by an authority in this PEM file
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    pub(crate) tls_ca_cert_file: Option<PathBuf>,
    /// Serve the HTTP port with that certificate too
    #[arg(long, requires = "tls_cert_file", conflicts_with = "no_http")]
    pub(crate) https: bool,
    /// Do not open the Redis port
    #[arg(long)]
    pub(crate) no_resp: bool,
    /// The TCP address of the HTTP port, which serves the page, health checks and metrics; also as
    /// a URL [default: 127.0.0.1:7380]
    #[arg(long, value_name = "IP:PORT", conflicts_with = "no_http", value_parser = http_address)]
    pub(crate) http: Option<SocketAddr>,
    /// Do not open the HTTP port
    #[arg(long)]
    pub(crate) no_http: bool,
}

/// Parses a duration in the syntax of the configuration file.
fn duration(text: &str) -> Result<Duration, String> {
    let input: StrDeserializer<'_, serde::de::value::Error> = text.into_deserializer();
    duration_text::deserialize(input).map_err(|error| error.to_string())
}

/// Parses `IP:PORT`, or an `http://` URL as the other commands accept it.
fn http_address(text: &str) -> Result<SocketAddr, std::net::AddrParseError> {
    let address = text.trim_start_matches("http://").trim_end_matches('/');
    address.replacen("localhost:", "127.0.0.1:", 1).parse()
}

/// The arguments of `follow`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Follow {
    /// Run a node with a bridge to this Redis: `redis://[[user]:password@]host[:port]`, or
    /// `rediss://` for TLS. Without a URL: show or control the bridge of the node at --http
    #[arg(value_name = "URL", conflicts_with_all = ["promote", "demote"])]
    pub(crate) url: Option<String>,
    /// Let the cluster take the writes.
    ///
    /// Commands pause until the cluster has caught up, and from then on the cluster answers them.
    /// No client is disconnected, but the `EXEC` of a client with an open `WATCH` is aborted. A
    /// blocked command starts again with its full timeout, so an `XREAD` from `$` may miss an
    /// entry.
    ///
    /// The command warns if Redis still has clients, because their later writes are lost. It also
    /// warns of keys in another database than 0, or under a prefix, which a presence sees only with
    /// the same `db` and `keyPrefix`. Without `--write-back`, it ends the migration, and the bridge
    /// becomes an ordinary node.
    ///
    /// The cluster remembers a promotion, so a restart does not undo it. Still remove the Redis URL
    /// from the node's command and configuration afterwards, or a start with an empty state would
    /// follow Redis again.
    #[arg(long)]
    pub(crate) promote: bool,
    /// Promote even if Redis does not answer, or has keys or commands that the cluster has refused.
    ///
    /// The bridge counts and logs each refusal. The cluster continues with what it has, even if
    /// that is half a snapshot. Together with `--write-back`, Redis must still answer.
    #[arg(long, requires = "promote")]
    pub(crate) force: bool,
    /// Write the cluster's changes to the Redis. Without --promote the Redis must be empty, and
    /// gets all keys first.
    ///
    /// Redis lags behind by seconds, and gets each changed key whole, in the format of `DUMP`. If
    /// the connection breaks, the bridge writes all keys again, and then deletes those that the
    /// cluster does not have. It spares keys that the cluster refused before a forced promotion,
    /// because Redis has their only copy. If the bridge's node dies, you must start writing back
    /// again, to an empty Redis.
    ///
    /// If Redis refuses a key or a function library, the bridge names it and retries every 5 s.
    /// `--demote` fails until Redis accepts it or you delete it. `--demote` also fails if Redis
    /// evicts keys, or refuses more than 10,000. The bridge then writes all keys again, after a
    /// minute or when you demote.
    #[arg(long)]
    pub(crate) write_back: bool,
    /// After --write-back: let the Redis take the writes again.
    ///
    /// Commands pause until Redis has caught up, and from then on Redis answers them. Open `WATCH`
    /// transactions and blocked commands are affected as in a promotion.
    ///
    /// If your game already uses `ClusterPresence` and `ClusterDriver`, first deploy it with the
    /// Redis classes and the bridge's port. Then demote, and point the game at Redis.
    #[arg(long, conflicts_with_all = ["promote", "write_back"])]
    pub(crate) demote: bool,
    /// The flags of the node.
    #[command(flatten)]
    pub(crate) serve: Serve,
}

/// The flags of `dev`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Dev {
    /// How many nodes to run
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=16))]
    pub(crate) nodes: u16,
    /// The Redis port of the first node; the others take the next ones. 0: any free port
    #[arg(long, value_name = "PORT", default_value_t = 6379)]
    pub(crate) resp_base: u16,
    /// The HTTP port of the first node; the others take the next ones. 0: any free port
    #[arg(long, value_name = "PORT", default_value_t = 7380)]
    pub(crate) http_base: u16,
}

/// The arguments of `check-config`.
#[derive(Clone, Debug, Args)]
pub(crate) struct CheckConfig {
    /// The configuration file
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Arguments, clap::Error> {
        Arguments::try_parse_from(std::iter::once("quorate").chain(line.split_whitespace()))
    }

    fn serve(line: &str) -> Serve {
        let arguments = parse(line).unwrap();
        match arguments.command {
            Some(Command::Serve(serve)) => *serve,
            None => arguments.serve,
            Some(other) => panic!("{line} is {other:?}"),
        }
    }

    #[test]
    fn quorate_alone_is_serve() {
        assert!(parse("").unwrap().command.is_none());
        assert_eq!(serve("--name a").name, serve("serve --name a").name);
    }

    #[test]
    fn serve_flags_are_parsed() {
        let all = serve(
            "serve --config f --name a --listen 127.0.0.1:1 --advertise 10.0.0.1:2 --host m --zone z --seed h:3 --seed i:4 \
             --bootstrap-expect 3 --secret-file s --data-dir d --restore b --resp [::1]:5 --http 127.0.0.1:6",
        );
        assert_eq!(all.seeds, ["h:3", "i:4"]);
        assert_eq!(all.bootstrap_expect, Some(3));
        assert_eq!((all.host.as_deref(), all.zone.as_deref()), (Some("m"), Some("z")));
        assert_eq!(all.resp.unwrap().to_string(), "[::1]:5");
        let rendezvous = serve("--rendezvous game --keep-state 90s");
        assert_eq!(rendezvous.rendezvous.as_deref(), Some("game"));
        assert_eq!(rendezvous.keep_state, Some(Duration::from_secs(90)));
    }

    #[test]
    fn contradictions_and_unknown_flags_are_refused() {
        for invalid in [
            "serve --resp 127.0.0.1:1 --no-resp",
            "serve --http 127.0.0.1:1 --no-http",
            "serve --rendezvous game --seed h:1",
            "serve --rendezvous game --keep-state 90",
            "serve --keep-state 90s --data-dir d",
            "serve --tls-cert-file c",
            "serve --https",
            "serve --resp localhost",
            "--bogus",
            "dev --nodes 0",
            "follow redis://h --promote",
            "follow --promote --demote",
            "follow --force",
            "status --json --watch",
            "check-config",
            "--name a status",
        ] {
            assert_eq!(parse(invalid).unwrap_err().exit_code(), 2, "{invalid}");
        }
    }

    #[test]
    fn http_flag_takes_a_url_too() {
        for form in ["127.0.0.1:6", "http://127.0.0.1:6/", "http://localhost:6"] {
            assert_eq!(serve(&format!("--http {form}")).http.unwrap().to_string(), "127.0.0.1:6");
            assert!(parse(&format!("follow --http {form}")).is_ok());
        }
    }

    #[test]
    fn dev_defaults_to_three_nodes_on_standard_ports() {
        let Some(Command::Dev(dev)) = parse("dev").unwrap().command else { panic!("not dev") };
        assert_eq!((dev.nodes, dev.resp_base, dev.http_base), (3, 6379, 7380));
    }
}
