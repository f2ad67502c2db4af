//! Tests of the operator commands against embedded nodes that have no HTTP port.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use bytes::Bytes;
use clap::Parser;
use quorate_data::command::{self, Reply};
use quorate_net::transport::Secret;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::arguments::{Arguments, NodeSelector};
use super::connection::Connection;
use super::fleet::NodePreference;
use super::target::Environment;
use super::{Command, Failure, backup, keygen, recover, reset, runtime};
use crate::node::config::Url;
use crate::node::monitoring::operator::Request;
use crate::node::rendezvous::{Options, Root};
use crate::node::status::{Role, State};
use crate::node::{Config, Node};
use crate::server::Ports;

/// One machine with its nodes.
pub(super) struct Machine {
    pub(super) runtime: Runtime,
    pub(super) environment: Environment,
    folder: tempfile::TempDir,
    /// Bound and not listening, so that it refuses connections and no other program gets its port.
    _closed: tokio::net::TcpSocket,
}

impl Machine {
    pub(super) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(any_port()).unwrap();
        let http = format!("http://{}", closed.local_addr().unwrap());
        let environment =
            Environment { url: None, root: Root::at(&folder.path().join("meet")), http };
        Self { runtime: runtime().unwrap(), environment, folder, _closed: closed }
    }

    pub(super) fn start(&self, cluster: &str, name: &str, options: Options) -> Node {
        let mut config = Config::default();
        config.node.name = Some(name.parse().unwrap());
        self.runtime
            .block_on(options.folder(self.environment.root.path()).start(cluster, config))
            .unwrap()
    }

    fn run(&self, node: &Node, words: &[&str]) -> Reply {
        let words: Vec<_> = words.iter().map(|word| Bytes::from((*word).to_owned())).collect();
        self.runtime.block_on(node.command(command::Command::parse(&words).unwrap())).unwrap()
    }

    fn wait_until(&self, condition: impl Fn() -> bool) {
        let wait = async {
            while !condition() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        self.runtime
            .block_on(async { tokio::time::timeout(Duration::from_secs(60), wait).await })
            .unwrap();
    }

    fn connect(&self, flags: &str, preference: NodePreference<'_>) -> Result<Connection, Failure> {
        Connection::open(&selector(flags), preference, &self.environment)
    }

    fn status(&self, flags: &str) -> Value {
        self.connect(flags, NodePreference::Any).unwrap().json(Request::Status).unwrap()
    }

    fn connect_error(&self, flags: &str) -> String {
        self.connect(flags, NodePreference::Any).map(drop).unwrap_err().text().to_owned()
    }
}

fn any_port() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

pub(super) fn parse(line: &str) -> Result<Command, clap::Error> {
    Arguments::try_parse_from(format!("quorate {line}").split_whitespace()).map(|it| it.command)
}

fn selector(flags: &str) -> NodeSelector {
    let Ok(Command::Status(status)) = parse(&format!("status {flags}")) else { panic!("{flags}") };
    status.choice
}

#[test]
fn keygen_generates_valid_unique_secrets() {
    let one = keygen(None).unwrap();
    let other = keygen(None).unwrap();
    assert!(one.len() == 65 && one.ends_with('\n') && one != other);
    assert!(Secret::from_text(&one).is_ok());
    assert!(
        keygen(Some("a,b/game")).unwrap().parse::<Url>().is_ok() && keygen(Some("a b")).is_err()
    );
}

#[test]
fn http_flag_accepts_address_or_url_and_excludes_other_selectors() {
    for form in ["127.0.0.1:1", "http://127.0.0.1:1", "http://127.0.0.1:1/"] {
        assert_eq!(selector(&format!("--http {form}")).http.unwrap(), "http://127.0.0.1:1");
    }
    for invalid in
        ["status --http ftp://a", "recover --http a:1 --cluster b", "backup f --cluster A!"]
    {
        assert_eq!(parse(invalid).unwrap_err().exit_code(), 2, "{invalid}");
    }
}

#[test]
fn reset_deletes_only_the_stopped_cluster_that_is_named() {
    let machine = Machine::new();
    let reset = |flags: &str| {
        let Ok(Command::Reset(arguments)) = parse(&format!("reset --yes {flags}")) else {
            panic!()
        };
        reset::reset(&arguments, &machine.environment).map_err(|it| it.text().to_owned())
    };
    let start = || ["chess", "go"].map(|name| machine.start(name, "a", Options::default()));
    let count = |nodes: &[Node; 2]| nodes.each_ref().map(|it| machine.run(it, &["INCR", "starts"]));
    let stop = |nodes: [Node; 2]| nodes.iter().for_each(|it| machine.runtime.block_on(it.leave()));
    let nodes = start();
    count(&nodes);
    assert!(reset("--cluster chess").unwrap_err().contains("is running"));
    stop(nodes);
    assert!(reset("").unwrap_err().contains("name one"));
    assert!(reset("--cluster chess").unwrap().contains("Deleted"));
    let nodes = start();
    assert_eq!(count(&nodes), [1, 2].map(Reply::Integer));
    stop(nodes);
}

#[test]
fn local_cluster_is_found_by_name_without_joining() {
    let mut machine = Machine::new();
    assert!(machine.connect_error("").contains("no cluster runs in"));
    assert!(!machine.environment.root.path().exists());
    let nodes = ["a", "b"].map(|name| machine.start("chess", name, Options::default()));
    assert_eq!(machine.status("")["cluster"]["id"], "chess");
    let other = machine.start("go", "c", Options::default());
    assert!(machine.connect_error("").ends_with("--cluster: chess, go"));
    assert!(machine.connect_error("--cluster poker").contains("only chess, go"));
    assert!(machine.connect_error("--cluster chess --node c").contains("only a, b;"));
    for name in ["a", "b"] {
        let status = machine.status(&format!("--cluster chess --node {name}"));
        assert_eq!(status["node"]["name"], name);
        assert_eq!(
            (status["members"].as_array().unwrap().len(), &status["sessions"]),
            (2, &2.into())
        );
    }

    machine.runtime.block_on(Ports::default().http(any_port()).open(&other)).unwrap();
    machine.environment.http = format!("http://{}", other.http_address().unwrap());
    assert_eq!(machine.status("")["node"]["name"], "c", "the default HTTP port goes first");
    drop(nodes);
}

#[test]
fn fleet_is_found_by_its_url_and_backed_up() {
    let mut machine = Machine::new();
    let elsewhere = Machine::new();
    let seed = UdpSocket::bind(any_port()).unwrap().local_addr().unwrap();
    let url = keygen(Some(&seed.to_string())).unwrap().trim().to_owned();
    let node = machine.start("chess", "a", Options::default().url(url.parse().unwrap()));
    // Larger than the window of a byte stream.
    let value: String = (0..40_000).map(|number| format!("{number:x}")).collect();
    machine.run(&node, &["SET", "k", &value]);
    assert!(machine.connect_error("--cluster chess").contains("set QUORATE_URL"));
    machine.environment.url = Some(url.clone());
    assert_eq!(machine.status("")["cluster"]["id"], "chess", "the name is known on this machine");
    let both = url.replace('@', &format!(",{}@", "6f".repeat(32)));
    assert_eq!(machine.status(&format!("--url {both}"))["cluster"]["id"], "chess");

    let url = url.replace(&seed.to_string(), &node.address().to_string());
    assert!(elsewhere.connect_error(&format!("--url {url}")).contains("--cluster"));
    let wrong_secret = keygen(Some(&format!("{}/chess", node.address()))).unwrap();
    assert!(elsewhere.connect_error(&format!("--url {wrong_secret}")).contains("no node answers"));
    let connection =
        elsewhere.connect(&format!("--url {url} --cluster chess"), NodePreference::Any).unwrap();
    for format in ["quorate", "rdb"] {
        let file = elsewhere.folder.path().join(format);
        let line = format!("backup {} --format {format}", file.display());
        let Ok(Command::Backup(flags)) = parse(&line) else { panic!("{line}") };
        assert!(backup::write(&connection, &flags).unwrap().contains("verified"));
        let mut config = Config::default();
        (config.node.restore, config.node.lock_dir) =
            (Some(file), Some(elsewhere.folder.path().into()));
        let restored = elsewhere.runtime.block_on(Node::start(config)).unwrap();
        elsewhere.runtime.block_on(restored.ready());
        assert_eq!(elsewhere.run(&restored, &["GET", "k"]), Reply::Bulk(value.clone().into()));
    }
}

#[test]
fn halted_fleet_shows_its_status_and_is_recovered() {
    let secret = Secret::generate([7; 32]);
    // Separate lock folders, so that no node can prove another's death by its lock.
    let start = |machine: &Machine, name: &str, seed: Option<&Node>| {
        let mut config = Config::default();
        config.cluster.secret = Some(secret.clone());
        (config.node.name, config.node.host) = (name.parse().ok(), Some(name.to_owned()));
        config.node.lock_dir = Some(machine.folder.path().to_owned());
        config.node.seeds.extend(seed.map(|seed| seed.address().to_string()));
        let node = machine.runtime.block_on(Node::start(config)).unwrap();
        machine.runtime.block_on(node.ready());
        node
    };
    let here = Machine::new();
    let lost = [Machine::new(), Machine::new()];
    let survivor = start(&here, "a", None);
    let others = [start(&lost[0], "b", Some(&survivor)), start(&lost[1], "c", Some(&survivor))];
    here.wait_until(|| survivor.status().voters.len() == 3);
    here.run(&survivor, &["SET", "k", "v"]);
    let flags = format!("--url quorate://{}@{}", secret.to_text(), survivor.address());
    let recover =
        |request| recover::execute(&here.connect(&flags, NodePreference::Newest).unwrap(), request);
    let refused = recover(Request::Recover).unwrap_err();
    assert!(refused.text().contains("nothing is to be recovered"), "{refused:?}");

    // Drops the runtimes of the lost machines, which kills their nodes.
    let folders = lost.map(|machine| machine.folder);
    here.wait_until(|| survivor.status().node.state == State::Halted);
    let text = recover(Request::RecoverDryRun).unwrap();
    assert!(text.contains("would continue") && text.contains("has 1 keys"), "{text}");
    assert_eq!(here.status(&flags)["node"]["state"], "halted");
    let text = recover(Request::Recover).unwrap();
    assert!(text.contains("epoch 2") && text.contains("node a at"), "{text}");
    here.wait_until(|| survivor.status().node.state == State::Ready);
    assert_eq!(here.run(&survivor, &["GET", "k"]), Reply::Bulk("v".into()));
    drop((others, folders));
}

#[test]
fn progress_compares_last_log_entry_not_applied_index() {
    let progress = |term: u64, last: u64, applied: u64| {
        let raft = serde_json::json!({"last_log_term": term, "last_log": last, "applied": applied});
        super::fleet::progress(&serde_json::json!({"cluster": {"epoch": 1}, "raft": raft}))
    };
    assert!(progress(2, 105, 99) > progress(2, 100, 100));
    // A leader that was cut off may have a longer log of an older term.
    assert!(progress(3, 101, 100) > progress(2, 120, 100));
}

#[test]
fn an_observer_is_chosen_only_if_its_log_is_newer() {
    let progress = |role: Role, last: u64| {
        let raft = serde_json::json!({"role": role, "last_log_term": 2, "last_log": last});
        super::fleet::progress(&serde_json::json!({"cluster": {"epoch": 1}, "raft": raft}))
    };
    assert!(progress(Role::Follower, 100) > progress(Role::Observer, 100));
    assert!(progress(Role::Observer, 101) > progress(Role::Follower, 100));
}

#[test]
fn restore_replaces_the_state_of_a_stopped_cluster() {
    let machine = Machine::new();
    let file = machine.folder.path().join("backup").display().to_string();
    let restore = |words: String| {
        let line = format!("restore --yes {words}");
        let Ok(Command::Restore(it)) = parse(&line) else { panic!("{line}") };
        it.restore(&machine.environment).unwrap_or_else(|failure| failure.text().to_owned())
    };
    let value_at_next_start = |options| {
        let node = machine.start("chess", "b", options);
        let value = machine.run(&node, &["GET", "k"]);
        machine.runtime.block_on(node.leave());
        value
    };
    let node = machine.start("chess", "a", Options::default());
    machine.run(&node, &["SET", "k", "saved"]);
    let Ok(Command::Backup(flags)) = parse(&format!("backup {file}")) else { panic!("{file}") };
    backup::write(&machine.connect("", NodePreference::Any).unwrap(), &flags).unwrap();
    machine.run(&node, &["SET", "k", "later"]);
    assert!(restore(file.clone()).contains("--cluster"));
    assert!(restore(format!("{file} --cluster chess")).contains("is running"));
    machine.runtime.block_on(node.leave());
    assert!(restore(format!("{file}.missing --cluster chess")).contains("backup.missing"));
    assert_eq!(value_at_next_start(Options::default()), Reply::Bulk("later".into()));
    assert!(restore(format!("{file} --cluster chess")).starts_with("restored 1 keys"));
    assert_eq!(value_at_next_start(Options::default()), Reply::Bulk("saved".into()));

    let seed = UdpSocket::bind(any_port()).unwrap().local_addr().unwrap();
    let url = keygen(Some(&format!("{seed}/chess"))).unwrap().trim().to_owned();
    assert!(restore(format!("{file} --url {url}?keep_state=0s")).contains("keep_state=0s"));
    assert!(restore(format!("{file} --url {url}")).starts_with("restored 1 keys"));
    let fleet = Options::default().url(url.parse().unwrap());
    assert_eq!(value_at_next_start(fleet), Reply::Bulk("saved".into()));
}

#[test]
fn backup_over_https_takes_the_token_or_the_password() {
    let machine = Machine::new();
    let other = tempfile::tempdir().unwrap();
    let node = machine.start("game", "one", Options::default());
    let file = |name: &str| Some(machine.folder.path().join(name));
    let mut ports = Ports::default().http(any_port());
    let http = ports.http.as_mut().unwrap();
    http.tls = Some(quorate_net::transport::fixtures::issue(machine.folder.path()));
    http.password_file = file("right");
    for name in ["right", "wrong"] {
        std::fs::write(file(name).unwrap(), name).unwrap();
    }
    machine.runtime.block_on(ports.open(&node)).unwrap();
    let foreign = quorate_net::transport::fixtures::issue(other.path()).certificate_file;
    let port = node.http_address().unwrap().port();
    for (trusted, password, error) in [
        (file("authorities.pem"), None, None),
        (file("localhost.pem"), file("right"), None),
        (file("authorities.pem"), file("wrong"), Some("needs the password")),
        (Some(foreign), None, Some("invalid peer certificate")),
    ] {
        let mut flags = selector(&format!("--http https://localhost:{port}"));
        (flags.access.tls_ca_cert_file, flags.access.password_file) = (trusted, password);
        let connection = Connection::open(&flags, NodePreference::Any, &machine.environment);
        let result = connection.unwrap().request(Request::Backup).map(drop);
        match error {
            None => result.unwrap(),
            Some(text) => assert!(result.unwrap_err().text().contains(text), "{text}"),
        }
    }
    machine.runtime.block_on(node.leave());
}

#[test]
fn backup_from_a_port_without_a_password_takes_the_token() {
    let machine = Machine::new();
    let node = machine.start("game", "one", Options::default());
    machine.runtime.block_on(Ports::default().http(any_port()).open(&node)).unwrap();
    // The resolver reads `127.1` as an address, but to the port it is a foreign name.
    let hosts =
        if cfg!(target_os = "linux") { &["localhost", "127.1"][..] } else { &["localhost"] };
    for host in hosts {
        let flags = format!("--http {host}:{}", node.http_address().unwrap().port());
        assert_eq!(machine.status(&flags)["node"]["name"], "one");
        let connection = machine.connect(&flags, NodePreference::Any).unwrap();
        connection.request(Request::Backup).map(drop).unwrap();
    }
    machine.runtime.block_on(node.leave());
}

#[test]
fn a_light_node_is_dialled_only_by_name_and_never_has_the_newest_log() {
    use super::fleet::{candidates, progress};
    let status = |copy: bool, last: u64| {
        serde_json::json!({
            "node": {"copy": copy},
            "raft": {"role": "observer", "last_log_term": 2, "last_log": last},
            "members": [
                {"name": "old", "address": "10.0.0.1:1"},
                {"name": "replica", "address": "10.0.0.1:2", "copy": true},
                {"name": "light", "address": "10.0.0.1:3", "copy": false},
            ],
        })
    };
    assert!(progress(&status(true, 5)) > progress(&status(false, 9)));
    assert_eq!(candidates(&status(true, 5), NodePreference::Newest).len(), 2);
    assert_eq!(candidates(&status(true, 5), NodePreference::Named("light")).len(), 3);
}
