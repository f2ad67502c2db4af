//! ACL tests against a real node.

use quorate_data::command::table::{self, Spec};

use super::*;
use crate::node::Node;
use crate::server::resp::Password;

pub(super) async fn open(password: Option<&str>) -> (Node, Server) {
    let node = Node::start(node::Config::default()).await.unwrap();
    timeout(TIMEOUT, node.ready()).await.unwrap();
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let password = password.map(|text| Password::new(text.to_owned()));
    let server = Server::bind(node.clone(), Config { listen, password, ..Config::default() }).await;
    (node, server.unwrap())
}

pub(super) async fn connect(address: SocketAddr) -> Client {
    Client { stream: TcpStream::connect(address).await.unwrap(), input: BytesMut::new() }
}

/// A request for a command. Each of its keys and channels is named `1`, which also serves as their
/// number.
fn request_of(spec: &Spec) -> String {
    let name = spec.name.replace('|', " ");
    if spec.group == "stream" && spec.has("movablekeys") {
        let group = if spec.has("write") { " group g c" } else { "" };
        return format!("{name}{group} streams 1 0");
    }
    let count = usize::from(spec.arity.unsigned_abs()) + usize::from(spec.has("no_mandatory_keys"));
    format!("{name}{}", " 1".repeat(count.saturating_sub(name.split(' ').count())))
}

/// Expects the refusal of a request when it comes alone, in a transaction, and from a script.
async fn check_refused(client: &mut Client, spec: &Spec, message: &str) {
    let request = request_of(spec);
    let refusal = format!("-NOPERM {message}");
    client.check(&request, &[&refusal]).await;
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    client.check(&format!("multi\n{request}\nexec"), &["+OK", &refusal, aborted]).await;
    let in_script = match spec.has("noscript") {
        true => "-ERR This Redis command is not allowed from script".to_owned(),
        false => format!("-ERR ACL failure in script: {message}"),
    };
    client
        .check(&format!("eval return(redis.pcall(unpack(ARGV))) 0 {request}"), &[&in_script])
        .await;
}

#[tokio::test]
async fn no_command_bypasses_the_acl() {
    let (node, server) = open(None).await;
    let mut admin = connect(server.address()).await;
    let mut client = connect(server.address()).await;
    admin.check("acl setuser u on nopass ~* &* -@all +multi +exec +eval", &["+OK"]).await;
    client.check("auth u x", &["+OK"]).await;
    let runs = |spec: &&Spec| spec.name == "command" || table::subcommands(spec.name).count() == 0;
    let all = || table::everything().filter(runs).filter(|spec| !spec.has("no_auth"));
    let message = |name| format!("User u has no permissions to run the '{name}' command");
    for spec in all().filter(|spec| !matches!(spec.name, "multi" | "exec" | "eval")) {
        check_refused(&mut client, spec, &message(spec.name)).await;
    }
    admin.check("acl setuser u -multi -exec -eval", &["+OK"]).await;
    client.check("multi", &[&format!("-NOPERM {}", message("multi"))]).await;
    client.check("eval x 0", &[&format!("-NOPERM {}", message("eval"))]).await;
    let aborted =
        format!("-EXECABORT Transaction discarded because of: NOPERM {}", message("exec"));
    client.check("exec", &[&aborted]).await;

    admin.check("acl setuser u +@all resetkeys ~other resetchannels &other", &["+OK"]).await;
    let has_keys =
        |spec: &&Spec| spec.group != "pubsub" && (spec.keys.0 > 0 || spec.has("movablekeys"));
    assert!(all().filter(has_keys).count() > 150);
    for spec in all().filter(has_keys) {
        check_refused(&mut client, spec, "No permissions to access a key").await;
    }
    let is_free = |name: &str| {
        name.contains('|') || name.ends_with("unsubscribe") || name == "quorate.subscriber"
    };
    for spec in all().filter(|spec| spec.group == "pubsub" && !is_free(spec.name)) {
        check_refused(&mut client, spec, "No permissions to access a channel").await;
    }
    admin.check("dbsize", &[":0"]).await;
    node.leave().await;
}

#[tokio::test]
async fn port_password_applies_to_default_user_and_private_port_ignores_acl() {
    let (node, server) = open(Some("port")).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let password = Password::new("own".to_owned());
    let private = Server::private(listener, node.clone(), Config::default(), password).unwrap();
    let mut admin = connect(server.address()).await;
    let mut client = connect(server.address()).await;
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.";
    admin.check("auth port\nacl setuser default nopass", &["+OK", "+OK"]).await;
    client.check("ping\nauth x", &["-NOAUTH Authentication required.", wrong]).await;
    admin.check("acl setuser default resetpass >new -set\nping", &["+OK", "+PONG"]).await;
    client.check("auth port\nauth new\nget k", &[wrong, "+OK", "nil"]).await;
    admin.check("acl setuser default off", &["+OK"]).await;
    let mut internal = connect(private.address()).await;
    internal.check("auth new\nauth own\nset k v", &[wrong, "+OK", "+OK"]).await;
    node.leave().await;
}

#[tokio::test]
async fn monitor_redacts_passwords_and_closes_when_revoked() {
    let (node, server) = open(None).await;
    let mut admin = connect(server.address()).await;
    let mut client = connect(server.address()).await;
    admin.check("acl setuser u on >p +monitor", &["+OK"]).await;
    client.check("auth u p\nmonitor", &["+OK", "+OK"]).await;
    admin.check("acl setuser v >hunter2\nauth default hunter2", &["+OK", "+OK"]).await;
    let line = client.next_text().await;
    assert!(line.ends_with(r#""auth" "(redacted)" "(redacted)""#), "{line}");
    admin.check("acl setuser u -monitor\nping", &["+OK", "+PONG"]).await;
    assert_eq!(client.next_text().await, "closed");
    node.leave().await;
}

#[tokio::test]
async fn requests_racing_a_user_change_apply_once_and_in_order() {
    let (node, server) = open(None).await;
    let mut admin = connect(server.address()).await;
    let mut client = connect(server.address()).await;
    admin.check("acl setuser u on nopass +@all ~n ~l", &["+OK"]).await;
    client.check("auth u x", &["+OK"]).await;
    for round in 0..100 {
        let n = |step: u32| format!(":{}", round * 3 + step);
        let read = format!("'{}'", round * 3 + 1);
        let in_exec = format!("[{}]", n(3));
        let (request, replies): (_, &[&str]) = match round % 2 {
            0 => (
                "incr n\nget n\neval return(redis.call('incr','n')) 0\nmulti\nincr n\nexec",
                &[&n(1), &read, &n(2), "+OK", "+QUEUED", &in_exec],
            ),
            _ => (
                "multi\nincrby n 3\nexec\nrpush l e\nblpop l 0",
                &["+OK", "+QUEUED", &in_exec, ":1", "['l' 'e']"],
            ),
        };
        tokio::join!(admin.check("acl setuser u on", &["+OK"]), client.check(request, replies));
    }
    node.leave().await;
}

#[tokio::test]
async fn a_failed_hello_does_not_log_in() {
    let (node, server) = open(Some("p")).await;
    let mut client = connect(server.address()).await;
    client.check("HELLO 2 AUTH default p X", &["-ERR Syntax error in HELLO option 'X'"]).await;
    client.check("GET k", &["-NOAUTH Authentication required."]).await;
    node.leave().await;
}
