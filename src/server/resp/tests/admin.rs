//! MONITOR, SLOWLOG, CLIENT PAUSE, and the values that CONFIG SET accepts.
//!
//! Source of replies and errors: Redis 7.2.

use super::*;

#[tokio::test]
async fn monitor_shows_what_others_send_and_no_secrets() {
    let fixture = Fixture::open().await;
    let mut monitor = fixture.connect().await;
    let mut other = fixture.connect().await;
    monitor.check("MONITOR", &["+OK"]).await;
    other.check("SELECT 3\nSET k a\"b\nCONFIG GET save\nnosuch", &["+OK", "+OK"]).await;
    other.request("AUTH secret\nMULTI\nGET k\nEXEC").await;
    let address = other.stream.local_addr().unwrap();
    for shown in [
        format!("[0 {address}] \"SELECT\" \"3\""),
        format!("[3 {address}] \"SET\" \"k\" \"a\\\"b\""),
        format!("[3 {address}] \"AUTH\" \"(redacted)\""),
        format!("[3 {address}] \"MULTI\""),
        format!("[3 {address}] \"GET\" \"k\""),
        format!("[3 {address}] \"EXEC\""),
    ] {
        let line = monitor.next_text().await;
        assert!(line.starts_with('+') && line.ends_with(&shown), "{line} for {shown}");
    }
    monitor.check("GET k", &["-ERR Replica can't interact with the keyspace"]).await;
    monitor.check("RESET", &["+RESET"]).await;
    other.drain_replies().await;
    monitor.check_quiet().await;
}

impl Client {
    /// Discards all pending replies, using a PING as the end marker.
    async fn drain_replies(&mut self) {
        self.request("PING answered").await;
        while self.next_text().await != "'answered'" {}
    }
}

#[tokio::test]
async fn slowlog_keeps_the_latest_commands_that_took_long() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    client.check("CLIENT SETNAME me\nGET k\nSLOWLOG LEN", &["+OK", "nil", ":0"]).await;
    client.check("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 2", &["+OK"]).await;
    client.check("GET k\nSET k v", &["nil", "+OK"]).await;
    client.check("SET k w", &["+OK"]).await;
    client.check("SLOWLOG LEN", &[":2"]).await;
    client.request("SLOWLOG GET\nSLOWLOG GET 1").await;
    let all = client.next_text().await;
    let last = client.next_text().await;
    let address = client.stream.local_addr().unwrap();
    let newest = format!("['SET' 'k' 'w'] '{address}' 'me']");
    assert!(all.contains(&newest) && all.contains("['GET' 'k' '... (1 more commands)']"), "{all}");
    assert!(last.starts_with("[[:1 :") && last.ends_with(&format!("{newest}]")), "{last}");
    client.check("CONFIG SET slowlog-log-slower-than -1\nSLOWLOG RESET", &["+OK", "+OK"]).await;
    client.check("GET k\nSLOWLOG GET -1", &["'w'", "[]"]).await;
    let refusal = "-ERR count should be greater than or equal to -1";
    client.check("SLOWLOG GET -2\nSLOWLOG GET x", &[refusal, refusal]).await;
}

#[tokio::test]
async fn a_pause_holds_up_writes_or_all_until_it_ends() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    let mut b = fixture.connect().await;
    a.check("SET k v\nCLIENT PAUSE 1000000 WRITE", &["+OK", "+OK"]).await;
    b.check("GET k", &["'v'"]).await;
    b.request("GET k\nSET k w\nGET k").await;
    assert_eq!(b.next_text().await, "'v'");
    a.check("GET k\nCLIENT PAUSE 5 WRITE\nGET k", &["'v'", "+OK", "'v'"]).await;
    a.check("CLIENT UNPAUSE", &["+OK"]).await;
    assert_eq!((b.next_text().await, b.next_text().await), ("+OK".into(), "'w'".into()));

    a.check("CLIENT PAUSE 1000000", &["+OK"]).await;
    b.request("PING").await;
    let mut c = fixture.connect().await;
    c.check("CLIENT UNPAUSE", &["+OK"]).await;
    assert_eq!(b.next_text().await, "+PONG");
    a.check("CLIENT PAUSE 20 ALL\nPING", &["+OK", "+PONG"]).await;
    for (request, refusal) in [
        ("CLIENT PAUSE x", "-ERR timeout is not an integer or out of range"),
        ("CLIENT PAUSE -1", "-ERR timeout is negative"),
        ("CLIENT PAUSE 1 FOO", "-ERR CLIENT PAUSE mode must be WRITE or ALL"),
    ] {
        a.check(request, &[refusal]).await;
    }
}

#[tokio::test]
async fn config_set_accepts_only_effective_or_inert_values() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    for (request, reply) in [
        ("notify-keyspace-events Ex", "+OK"),
        ("timeout 0", "+OK"),
        ("tcp-keepalive 300", "+OK"),
        ("maxmemory-policy noeviction", "+OK"),
        ("save ", "+OK"),
        ("appendonly no stop-writes-on-bgsave-error no", "+OK"),
        ("hash-max-ziplist-entries 1024", "+OK"),
        ("slowlog-log-slower-than 500", "+OK"),
        (
            "maxmemory-policy lru",
            "argument(s) must be one of the following: volatile-lru, volatile-lfu, volatile-random, volatile-ttl, allkeys-lru, allkeys-lfu, allkeys-random, noeviction",
        ),
        ("maxmemory much", "argument must be a memory value"),
        ("appendonly yes", "what is kept on disk is set by data_dir in the configuration file"),
        ("timeout 5 hz 20", "set resp.timeout_idle in the configuration file"),
        ("slowlog-max-len 4097", "argument must be between 0 and 4096"),
        ("rdbcompression maybe", "argument must be 'yes' or 'no'"),
        ("hz x", "argument couldn't be parsed into an integer"),
    ] {
        client.request(&format!("CONFIG SET {request}")).await;
        let actual = client.next_text().await;
        assert!(
            actual == reply || actual.ends_with(&format!("') - {reply}")),
            "{request}: {actual}"
        );
    }
    let limits = "CONFIG SET client-output-buffer-limit";
    for (value, is_accepted) in
        [("pubsub 32mb 8mb 60", true), ("pubsub 0 0 0", false), ("x", false)]
    {
        client.send(format!("{limits} '{value}'\r\n")).await;
        assert_eq!(client.next_text().await == "+OK", is_accepted, "{value}");
    }
    let read = "['hz' '10']";
    client.check("CONFIG GET hz", &[read]).await;
    client.check("CONFIG GET hash-max-ziplist-e*", &["['hash-max-ziplist-entries' '1024']"]).await;
    client.check("CONFIG GET slowlog-log*", &["['slowlog-log-slower-than' '500']"]).await;
}
