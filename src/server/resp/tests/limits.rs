//! Input that is too large, too slow or invalid: what ends a connection, and what only slows it.

use bytesize::ByteSize;

use super::*;

#[tokio::test]
async fn protocol_error_closes_the_connection() {
    let fixture = Fixture::open().await;
    for (input, reply) in [
        ("*1\r\nfoo\r\n", "expected '$', got 'f'"),
        ("*abc\r\n", "invalid multibulk length"),
        ("*2\r\n$-5\r\n", "invalid bulk length"),
        ("*2\r\n$3\r\nGET\r\n$600000000\r\n", "invalid bulk length"),
        ("set \"abc\r\n", "unbalanced quotes in request"),
        (
            "*1\r\n$16777217\r\n",
            "invalid bulk length: argument of 16777217 bytes exceeds limit of 16777216; raise resp.bulk_max to allow it",
        ),
    ] {
        let mut client = fixture.connect().await;
        client.request("PING").await;
        client.send(input).await;
        assert_eq!(client.next_text().await, "+PONG");
        assert_eq!(client.next_text().await, format!("-ERR Protocol error: {reply}"));
        assert_eq!(client.next_text().await, "closed", "{input}");
    }
    for input in ["GET / HTTP/1.1\r\nHost: x\r\n\r\n", "POST / HTTP/1.1\r\nHost: x\r\n\r\n"] {
        let mut client = fixture.connect().await;
        client.send(input).await;
        assert_eq!(client.next_text().await, "closed");
    }
}

#[tokio::test]
async fn client_over_the_limit_gets_an_error() {
    let fixture = Fixture::open_with(|config| config.clients_max = 2).await;
    let mut a = fixture.connect().await;
    let mut b = fixture.connect().await;
    a.check("PING", &["+PONG"]).await;
    b.check("PING", &["+PONG"]).await;
    let mut c = fixture.connect().await;
    assert_eq!(c.next_text().await, "-ERR max number of clients reached");
    assert_eq!(c.next_text().await, "closed");
    b.check("QUIT", &["+OK", "closed"]).await;
    fixture.connect().await.check("PING", &["+PONG"]).await;
}

#[tokio::test]
async fn a_client_that_reads_late_gets_everything() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    let value = "v".repeat(100_000);
    client.check(&format!("SET k {value}"), &["+OK"]).await;
    // 200 MB of replies exceed any socket buffer, so the port must apply back pressure.
    let (mut reader, mut writer) = client.stream.into_split();
    let request = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".repeat(2_000);
    let writing = tokio::spawn(async move { writer.write_all(&request).await.map(|()| writer) });
    let mut left = 2_000 * (100_000 + "$100000\r\n\r\n".len());
    let mut buffer = vec![0; 1 << 20];
    while left > 0 {
        let count = timeout(TIMEOUT, reader.read(&mut buffer)).await.unwrap().unwrap();
        assert!(count > 0, "{left} bytes are missing");
        left -= count;
    }
    drop(writing.await.unwrap().unwrap());
}

/// Sends `requests` and the end of the input before it reads. Returns the lines of the replies.
async fn send_before_reading(fixture: &Fixture, requests: String) -> Vec<String> {
    let mut stream = fixture.connect().await.stream;
    let mut replies = String::new();
    let exchange = async {
        stream.write_all(requests.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        stream.read_to_string(&mut replies).await.unwrap();
    };
    timeout(TIMEOUT * 4, exchange).await.unwrap();
    replies.lines().map(str::to_owned).collect()
}

/// A request and a reply of this size fill the socket's buffers after a few hundred pairs.
const PAIR_SIZE: usize = 20_000;
const PAIRS: usize = 2_000;

/// Returns pairs of a counter's increment and an echo of a long text.
fn deep_pipeline() -> String {
    let text = "x".repeat(PAIR_SIZE);
    format!("INCR n\r\n*2\r\n$4\r\nECHO\r\n${PAIR_SIZE}\r\n{text}\r\n").repeat(PAIRS)
}

#[tokio::test]
async fn a_client_that_sends_everything_before_it_reads_gets_each_reply_in_order() {
    let fixture = Fixture::open().await;
    let requests = format!("{0}*x\r\n{0}", deep_pipeline());
    let lines = send_before_reading(&fixture, requests).await;
    let (pairs, rest) = lines.as_chunks::<3>();
    assert_eq!(pairs.len(), PAIRS);
    for (number, [count, _, text]) in (1..).zip(pairs) {
        assert_eq!((count, text.len()), (&format!(":{number}"), PAIR_SIZE));
    }
    assert_eq!(rest, ["-ERR Protocol error: invalid multibulk length"]);
}

#[tokio::test]
async fn each_command_beyond_the_backlog_gets_an_error_and_has_no_effect() {
    let fixture = Fixture::open_with(|config| config.backlog_max = ByteSize::mib(2)).await;
    let lines = send_before_reading(&fixture, deep_pipeline()).await;
    let is_refusal = |line: &&String| line.starts_with("-ERR pipeline exceeds resp.backlog_max");
    let refused = lines.iter().rev().take_while(is_refusal).count();
    let count = |first: char| lines.iter().filter(|line| line.starts_with(first)).count();
    assert!(refused > 0);
    assert_eq!(count(':') + count('$') + refused, 2 * PAIRS);
    fixture.connect().await.check("GET n", &[&format!("'{}'", count(':'))]).await;
}

#[tokio::test]
async fn a_reply_above_the_limit_is_an_error_in_its_place() {
    let fixture = Fixture::open_with(|config| config.output_max = ByteSize::kib(1)).await;
    let mut client = fixture.connect().await;
    let long = "v".repeat(2_000);
    let short = "s".repeat(500);
    client.check(&format!("SET k {long}\nSET s {short}"), &["+OK", "+OK"]).await;
    let refused = |size: usize| {
        format!(
            "-ERR reply of {size} bytes exceeds resp.output_max of 1024; the command was executed"
        )
    };
    let short = format!("'{short}'");
    let whole = refused(2_024);
    client.check("GET s\nGET k\nGET s", &[&short, &whole, &short]).await;
    client.check("MGET s s s", &[&refused(3 * 524 + 24)]).await;
    client.check(&format!("ECHO {long}\nPING"), &[&refused(2_009), "+PONG"]).await;
    // Replies that fit are kept, so that an applied write is not mistaken for a failed one.
    let request = format!("MULTI\nINCR n\nGET k\nGET s\nECHO {long}\nGET s\nINCR n\nEXEC\nPING");
    client.request(&request).await;
    for expected in ["+OK"].into_iter().chain(["+QUEUED"; 6]) {
        assert_eq!(client.next_text().await, expected);
    }
    let value = refused(2_048);
    let echo = refused(2_557);
    let second = refused(1_072);
    let replies = [":1", &value, &short, &echo, &second, ":2"].join(" ");
    assert_eq!(client.next_text().await, format!("[{replies}]"));
    assert_eq!(client.next_text().await, "+PONG");
}

#[tokio::test]
async fn port_command_with_too_many_words_is_refused() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    let refused = "-ERR 'config|get' with 5002 words exceeds limit of 4096";
    client.check(&format!("CONFIG GET{}", " a".repeat(5_000)), &[refused]).await;
    client.request(&format!("PUBSUB NUMSUB{}", " a".repeat(5_000))).await;
    assert!(client.next_text().await.starts_with("['a' :0 'a' :0"));
}

#[tokio::test]
async fn subscriber_that_never_reads_is_disconnected() {
    let fixture = Fixture::open_with(|config| {
        config.output_pubsub_hard_max = ByteSize::mib(1);
    })
    .await;
    let mut a = fixture.connect().await;
    let mut b = fixture.connect().await;
    a.check("SUBSCRIBE c", &["['subscribe' 'c' :1]"]).await;
    let request = format!("PUBLISH c {}", "x".repeat(100_000));
    let mut published = 0;
    loop {
        b.request(&request).await;
        published += 1;
        assert!(published < 5_000, "still there after {published} messages");
        if b.next_text().await == ":0" {
            break;
        }
    }
    // Messages already in the socket buffer still arrive, then the connection closes silently.
    let mut last = a.next_text().await;
    while last.starts_with("['message'") {
        last = a.next_text().await;
    }
    assert_eq!(last, "closed");
}

#[tokio::test(start_paused = true)]
async fn idle_timeout_spares_subscribers() {
    let idle = Duration::from_secs(5);
    let fixture = Fixture::open_with(|config| config.timeout_idle = idle).await;
    let mut a = fixture.connect().await;
    let mut b = fixture.connect().await;
    a.check("SUBSCRIBE c", &["['subscribe' 'c' :1]"]).await;
    b.check("PING", &["+PONG"]).await;
    assert_eq!(b.next_text().await, "closed");
    a.check_quiet().await;
}

#[tokio::test]
async fn a_client_that_disconnects_leaves_nothing_behind() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    a.check("SUBSCRIBE c", &["['subscribe' 'c' :1]"]).await;
    drop(a);
    let mut b = fixture.connect().await;
    wait_until("one connection", || {
        let count = fixture.node.pubsub.publish(Kind::Channel, b"c", Bytes::new(), false);
        futures_util::FutureExt::now_or_never(count.unwrap()) == Some(0)
    })
    .await;
    b.request("INFO clients").await;
    let info = b.next_text().await;
    assert!(info.contains("connected_clients:1\r\n"), "{info}");
}

/// `/proc/net/tcp` shows each socket's active timer: 02 is keep-alive, in ticks of 10 ms.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn keepalive_covers_every_client() {
    fn timer(fixture: SocketAddr, client: SocketAddr) -> Option<(String, u64)> {
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let ends = [fixture.port(), client.port()].map(|port| format!(":{port:04X}"));
        let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let mut matching =
            rows.filter(|row| row[1].ends_with(&ends[0]) && row[2].ends_with(&ends[1]));
        let (kind, ticks) = matching.next()?[5].split_once(':').unwrap();
        Some((kind.to_owned(), u64::from_str_radix(ticks, 16).unwrap()))
    }
    for (seconds, ticks) in [(120, Some(12_000)), (0, None)] {
        let change = |config: &mut Config| config.tcp_keepalive = Duration::from_secs(seconds);
        let fixture = Fixture::open_with(change).await;
        let mut clients =
            [fixture.connect().await, fixture.connect().await, fixture.connect().await];
        let setting = format!("['tcp-keepalive' '{seconds}']");
        clients[0].check("CONFIG GET tcp-keepalive", &[&setting]).await;
        clients[1].check("SUBSCRIBE c", &["['subscribe' 'c' :1]"]).await;
        clients[2].request("BLPOP list 0").await;
        wait_until("a blocked client", || fixture.node.waits.load(Ordering::SeqCst) == 1).await;
        for client in &clients {
            let address = client.stream.local_addr().unwrap();
            wait_until("the timer that is set", || {
                let Some((kind, left)) = timer(fixture.server.address(), address) else {
                    return false;
                };
                ticks.map_or(kind == "00", |ticks| kind == "02" && left <= ticks && left > 0)
            })
            .await;
        }
    }
}
