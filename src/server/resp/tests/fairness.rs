//! Checks that a client with much work does not starve the others.
//!
//! The port, the client and a counting task share one thread. The counting task runs once each time
//! that the others yield.

use super::*;

/// Sends `request` and reads replies until `is_last`. Returns how often another task ran meanwhile.
async fn count_yields(
    client: &mut Client,
    request: &[u8],
    mut is_last: impl FnMut(&Value) -> bool,
) -> usize {
    client.stream.write_all(request).await.unwrap();
    let turns = Arc::new(AtomicUsize::new(0));
    let counting = Arc::clone(&turns);
    let other = tokio::spawn(async move {
        loop {
            counting.fetch_add(1, Ordering::Relaxed);
            tokio::task::yield_now().await;
        }
    });
    while !is_last(&client.next().await.unwrap()) {}
    other.abort();
    turns.load(Ordering::Relaxed)
}

/// Returns a predicate that is true for the `count`th reply.
fn after(count: usize) -> impl FnMut(&Value) -> bool {
    let mut left = count;
    move |_| {
        left -= 1;
        left == 0
    }
}

#[tokio::test]
async fn a_long_pipeline_lets_others_run() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    for request in ["PING\r\n", "NO\r\n", "*1\r\n$4\r\nPING\r\n"] {
        let pipeline = request.repeat(20_000);
        let turns = count_yields(&mut client, pipeline.as_bytes(), after(20_000)).await;
        assert!(turns > 60, "{turns} turns of others within 20,000 times {request}");
    }
    client.check("MULTI", &["+OK"]).await;
    let request = "GET a\r\n".repeat(20_000);
    let turns = count_yields(&mut client, request.as_bytes(), after(20_000)).await;
    assert!(turns > 60, "{turns} turns of others while commands are queued");
    let turns = count_yields(&mut client, b"EXEC\r\n", after(1)).await;
    assert!(turns > 60, "{turns} turns of others within EXEC");
}

#[tokio::test]
async fn many_channels_and_large_replies_let_others_run() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    let names: Vec<String> = (0..20_000).map(|number| format!("n{number}")).collect();
    let names = names.join(" ");
    for (command, replies) in [("RPUSH l", 1), ("SUBSCRIBE", 20_000), ("UNSUBSCRIBE", 20_000)] {
        let length = command.split(' ').count() + 20_000;
        let mut request = format!("*{length}\r\n").into_bytes();
        for word in command.split(' ').chain(names.split(' ')) {
            request.extend(format!("${}\r\n{word}\r\n", word.len()).into_bytes());
        }
        let turns = count_yields(&mut client, &request, after(replies)).await;
        assert!(replies == 1 || turns > 60, "{turns} turns of others within {command}");
    }
    let request = "LRANGE l 0 -1\r\n".repeat(10);
    let turns = count_yields(&mut client, request.as_bytes(), after(10)).await;
    assert!(turns > 30, "{turns} turns of others within large replies");
    let request = format!("CLIENT REPLY OFF\r\n{request}CLIENT REPLY ON\r\n");
    let turns = count_yields(&mut client, request.as_bytes(), after(1)).await;
    assert!(turns > 30, "{turns} turns of others within replies that are not wanted");
}
