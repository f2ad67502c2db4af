//! CLIENT, COMMAND, CONFIG and the other commands that the port answers itself.
//!
//! Source: Redis 7.0.15, or 7.2 where they differ.

use super::*;

#[tokio::test]
async fn small_commands_answer_as_redis_does() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    for (request, reply) in [
        ("PING a b", "-ERR wrong number of arguments for 'ping' command"),
        ("ROLE", "['master' :5 []]"),
        ("WAIT 0 10", ":0"),
        ("WAIT abc 1", "-ERR value is not an integer or out of range"),
        ("WAIT 0 -1", "-ERR timeout is negative"),
        ("TIME x", "-ERR wrong number of arguments for 'time' command"),
        ("READONLY", "-ERR This instance has cluster support disabled"),
        ("CLUSTER INFO", "-ERR This instance has cluster support disabled"),
        ("MODULE LIST", "[]"),
        ("ACL WHOAMI", "'default'"),
        ("ACL CAT x", "-ERR Unknown category 'x'"),
        ("LATENCY LATEST", "[]"),
        ("CONFIG GET nosuch", "[]"),
        ("CONFIG GET data* SAVE", "['databases' '16' 'save' '']"),
        ("CONFIG GET", "-ERR wrong number of arguments for 'config|get' command"),
        ("CONFIG SET maxmemory", "-ERR wrong number of arguments for 'config|set' command"),
        (
            "CONFIG SET nosuch 1",
            "-ERR Unknown option or number of arguments for CONFIG SET - 'nosuch'",
        ),
        (
            "CONFIG SET databases 3",
            "-ERR CONFIG SET failed (possibly related to argument 'databases') - can't set immutable config",
        ),
        ("CONFIG SET appendonly no", "+OK"),
        ("CONFIG RESETSTAT", "+OK"),
        ("COMMAND COUNT x", "-ERR wrong number of arguments for 'command|count' command"),
        ("COMMAND FOO", "-ERR unknown subcommand 'FOO'. Try COMMAND HELP."),
        ("COMMAND INFO nosuch", "[nil]"),
        ("COMMAND DOCS nosuch", "[]"),
        ("COMMAND GETKEYS SET k v", "['k']"),
        ("COMMAND GETKEYS MSET a 1 b 2", "['a' 'b']"),
        ("COMMAND GETKEYS PING", "-ERR wrong number of arguments for 'command|getkeys' command"),
        ("COMMAND GETKEYS ECHO x", "-ERR The command has no key arguments"),
        ("COMMAND GETKEYS MEMORY USAGE k", "['k']"),
        ("COMMAND GETKEYS object encoding k", "['k']"),
        ("COMMAND GETKEYS CONFIG GET x", "-ERR The command has no key arguments"),
        ("COMMAND GETKEYS MEMORY FOO k", "-ERR Invalid command specified"),
        ("COMMAND GETKEYS MEMORY|USAGE k", "-ERR Invalid command specified"),
        (
            "COMMAND GETKEYS OBJECT ENCODING",
            "-ERR Invalid number of arguments specified for command",
        ),
        ("COMMAND LIST FILTERBY PATTERN memory*", "['memory' 'memory|help' 'memory|usage']"),
        ("COMMAND LIST FILTERBY PATTERN hgetal*", "['hgetall']"),
        ("INFO nosuchsection", "''"),
        ("DBSIZE", ":0"),
    ] {
        client.check(request, &[reply]).await;
    }
    client.request("COMMAND INFO get").await;
    let info = client.next_text().await;
    assert!(info.starts_with("[['get' :2 ["), "{info}");
}

#[tokio::test]
async fn client_subcommands_read_and_change_connection_state() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    let bad_name = "-ERR Client names cannot contain spaces, newlines or special characters.";
    client.send("CLIENT SETNAME 'a b'\r\n").await;
    assert_eq!(client.next_text().await, bad_name);
    for (request, reply) in [
        ("CLIENT ID", ":1"),
        ("CLIENT SETNAME foo", "+OK"),
        ("CLIENT GETNAME", "'foo'"),
        ("CLIENT SETNAME ", "+OK"),
        ("CLIENT GETNAME", "nil"),
        ("CLIENT", "-ERR wrong number of arguments for 'client' command"),
        ("CLIENT FOO", "-ERR unknown subcommand 'FOO'. Try CLIENT HELP."),
        ("CLIENT SETINFO foo x", "-ERR Unrecognized option 'foo'"),
        ("CLIENT NO-EVICT ON", "+OK"),
        ("CLIENT NO-EVICT FOO", "-ERR syntax error"),
        ("CLIENT NO-TOUCH OFF", "+OK"),
        ("CLIENT TRACKING OFF", "+OK"),
        ("CLIENT TRACKING ON", "+OK"),
        ("CLIENT TRACKINGINFO", "['flags' ['on'] 'redirect' :0 'prefixes' []]"),
        ("CLIENT GETREDIR", ":0"),
        ("CLIENT TRACKING OFF", "+OK"),
        ("CLIENT GETREDIR", ":-1"),
        ("CLIENT LIST TYPE foo", "-ERR Unknown client type 'foo'"),
        ("CLIENT LIST ID 999", "''"),
        ("CLIENT LIST ID x", "-ERR Invalid client ID"),
        ("CLIENT KILL 1.2.3.4:5", "-ERR No such client"),
        ("CLIENT KILL ID 999", ":0"),
        ("CLIENT KILL ID 0", "-ERR client-id should be greater than 0"),
        ("CLIENT KILL FOO 1", "-ERR syntax error"),
        ("CLIENT KILL USER nosuch", "-ERR No such user 'nosuch'"),
        ("CLIENT KILL USER default ID 999", ":0"),
        ("CLIENT UNBLOCK 999", ":0"),
        ("CLIENT UNBLOCK abc", "-ERR value is not an integer or out of range"),
        ("CLIENT UNBLOCK 1 FOO", "-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
        ("CLIENT REPLY FOO", "-ERR syntax error"),
    ] {
        client.check(request, &[reply]).await;
    }
    client.request("CLIENT LIST").await;
    let list = client.next_text().await;
    assert!(list.starts_with("'id=1 addr=127.0.0.1:"), "{list}");
    assert!(list.contains(" cmd=client|list user=default "), "{list}");
}

#[tokio::test]
async fn client_reply_turns_replies_off_and_on() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    client.check("CLIENT REPLY OFF\nPING\nSET k v\nnosuch\nCLIENT REPLY ON", &["+OK"]).await;
    client.check("CLIENT REPLY SKIP\nPING\nGET k", &["'v'"]).await;
    client.check("CLIENT REPLY SKIP\nSET k w\nGET k", &["'w'"]).await;
}

#[tokio::test]
async fn client_kill_ends_connections() {
    let fixture = Fixture::open().await;
    let mut b = fixture.connect().await;
    b.check("CLIENT ID", &[":1"]).await;
    let mut a = fixture.connect().await;
    a.check("CLIENT KILL ID 1\nCLIENT KILL TYPE normal", &[":1", ":0"]).await;
    assert_eq!(b.next_text().await, "closed");
    a.check("CLIENT KILL TYPE normal SKIPME no", &[":1", "closed"]).await;
}

#[tokio::test]
async fn a_port_that_closes_ends_its_connections() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    client.check("SUBSCRIBE c", &["['subscribe' 'c' :1]"]).await;
    let address = fixture.server.address();
    timeout(TIMEOUT, fixture.server.shutdown()).await.unwrap();
    assert_eq!(client.next_text().await, "closed");
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn info_counters_grow_and_reset() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    client.check("PING\nPING", &["+PONG", "+PONG"]).await;
    client.request("INFO stats\nCONFIG RESETSTAT\nINFO stats clients").await;
    assert!(client.next_text().await.contains("total_commands_processed:3\r\n"));
    assert_eq!(client.next_text().await, "+OK");
    let info = client.next_text().await;
    assert!(info.contains("total_commands_processed:1\r\n"), "{info}");
    assert!(info.contains("connected_clients:1\r\n"), "{info}");
}

#[tokio::test]
async fn info_reports_only_measured_fields() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    client.check("SET a 1\nSET b 2 EX 100\nSELECT 3\nSET c 3", &["+OK"; 4]).await;
    client.request("INFO everything").await;
    let info = client.next_text().await;
    let field = |name: &str| {
        info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::to_owned)
    };
    assert_eq!(field("db0").as_deref(), Some("keys=2,expires=1"));
    assert_eq!(field("db3").as_deref(), Some("keys=1,expires=0"));
    assert_eq!((field("db1"), field("maxmemory").as_deref()), (None, Some("0")));
    assert_eq!(field("used_memory_dataset"), None, "nobody counts it");
    if cfg!(target_os = "linux") {
        let size = |name| field(name).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
        let used = size("used_memory");
        let peak = size("used_memory_peak");
        assert!((300..1_000).contains(&used) && peak > 1_000_000, "{info}");
        assert!(size("used_memory_rss") > 1_000_000 && size("total_system_memory") > used);
        assert!(field("used_memory_rss_human").is_some_and(|text| text.ends_with('M')), "{info}");
        assert!(field("used_cpu_user").is_some());
    }
}

#[tokio::test]
async fn info_counts_calls_errors_and_bytes() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    client.check("PING", &["+PONG"]).await;
    client.request("INFO").await;
    let info = client.next_text().await;
    assert!(info.contains("total_net_input_bytes:28\r\ntotal_net_output_bytes:7\r\n"), "{info}");
    assert!(!info.contains("Commandstats"));
    client.request("SET k v\nLPUSH k a\nGET\nGET k\nSET k v EX x\nNOSUCH\nSELECT 99").await;
    for _ in 0..7 {
        client.next().await;
    }
    client.request("INFO commandstats errorstats").await;
    let info = client.next_text().await;
    for (name, calls, rejected, failed) in
        [("set", 2, 0, 1), ("lpush", 1, 0, 1), ("get", 1, 1, 0), ("select", 1, 0, 1)]
    {
        let start = format!("cmdstat_{name}:calls={calls},");
        let end = format!("rejected_calls={rejected},failed_calls={failed}");
        assert!(info.lines().any(|it| it.starts_with(&start) && it.ends_with(&end)), "{info}");
    }
    assert!(info.ends_with("errorstat_ERR:count=4\r\nerrorstat_WRONGTYPE:count=1\r\n'"), "{info}");
}

#[tokio::test]
async fn info_reports_ops_per_second() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    let started = tokio::time::Instant::now();
    loop {
        client.check("PING\nPING", &["+PONG", "+PONG"]).await;
        client.request("INFO stats").await;
        if !client.next_text().await.contains("instantaneous_ops_per_sec:0\r\n") {
            break;
        }
        assert!(started.elapsed() < TIMEOUT, "commands come, and none are told of");
    }
}
