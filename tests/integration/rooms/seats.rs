//! How seats and rooms begin and end, and their limits.

use super::*;

#[tokio::test(start_paused = true)]
async fn each_end_of_a_seat_is_told_to_both_sides() {
    let (_network, [node]) = fleet().await;
    let rooms = open(&node).await;
    let mut ann = join(&node, "ann").await;
    let mut first = join(&node, "bob").await;
    let mut second = join(&node, "bob").await;
    assert_eq!(failure(&mut first).await.code(), Some("REPLACED"));
    assert_eq!(ask(&mut second, "dismiss").await, "dismiss 0");
    assert_eq!(in_time(second.next()).await, None);
    assert!(second.send("late".into()).await.is_err());
    in_time(join(&node, "cy").await.leave()).await.unwrap();
    join(&node, "di").await.send("dropped".into()).await.unwrap();
    let events = "Joined(bob),Left(bob),Joined(bob),dismiss 0,Left(bob),\
        Joined(cy),Left(cy),Joined(di),dropped 1,Left(di)";
    for expected in events.split(',') {
        assert_eq!(hear(&mut ann).await, expected);
    }
    assert_eq!(ask(&mut ann, "finish").await, "finish 1");
    assert_eq!(in_time(ann.next()).await, None);
    assert_eq!(rooms.join("1", "ann").await.unwrap_err().code(), Some("NOROOM"));
    eventually(async || rooms.create("1", Echo::default()).await.unwrap()).await;
}

#[tokio::test(start_paused = true)]
async fn bad_calls_and_messages_are_refused() {
    let (_network, [node]) = fleet().await;
    assert!(Rooms::<Echo>::client(&node, "a/b").is_err());
    let unfit = Rooms::<Unfit>::client(&node, "echo").unwrap();
    let refusal = async |id| unfit.create(id, Unfit { score: 0 }).await.unwrap_err().to_string();
    assert!(refusal("1").await.contains("no process hosts"));
    let rooms = open(&node).await;
    assert!(refusal("2").await.contains("missing field `count`"));
    assert!(refusal("").await.contains("1 to 255 bytes"));
    assert!(node.rooms::<Echo>("echo").await.is_err());
    assert_eq!(rooms.create("1", Echo::default()).await, Ok(false));

    let mut seat = unfit.join("1", "bob").await.unwrap();
    assert_eq!(seat.next().await.unwrap().unwrap_err().kind(), ErrorKind::Conversion);
    seat.send(7).await.unwrap();
    assert!(in_time(seat.leave()).await.unwrap_err().to_string().contains("refuses an input"));

    let mut seat = join(&node, "ann").await;
    assert!(seat.send("x".repeat(300_000)).await.unwrap_err().to_string().contains("262144"));
    assert_eq!(ask(&mut seat, "a").await, "a 1");
}

#[tokio::test(start_paused = true)]
async fn a_player_who_does_not_read_holds_up_nobody() {
    let (_network, [node]) = fleet().await;
    open(&node).await;
    let mut slow = join(&node, "bob").await;
    let mut seat = join(&node, "ann").await;
    let large = "x".repeat(100_000);
    let mut has_left = false;
    for _ in 0..16 {
        has_left |= ask(&mut seat, &large).await == "Left(bob)";
    }
    assert!(has_left);
    assert_eq!(failure(&mut slow).await.kind(), ErrorKind::MessagesLost);
}

#[tokio::test(start_paused = true)]
async fn a_state_that_cannot_be_read_back_replaces_no_save() {
    let (_network, [node]) = fleet().await;
    let rooms = open(&node).await;
    let mut seat = join(&node, "ann").await;
    let before = node.saved(b"room:echo/1").await.unwrap().unwrap();
    ask(&mut seat, "spoil").await;
    eventually(async || rooms.find("1").await.unwrap().unwrap().obstacle().is_some()).await;
    assert_eq!(node.saved(b"room:echo/1").await, Ok(Some(before)));
    assert_eq!(ask(&mut seat, "finish").await, "finish 0");
    eventually(async || node.saved(b"room:echo/1").await == Ok(None)).await;
}

#[tokio::test(start_paused = true)]
async fn a_save_in_the_first_format_is_restored() {
    let (_network, [node]) = fleet().await;
    // A timer, and the seat of a player who has one output to receive.
    let save = b"\x01\0\0\x15{\"count\":7,\"ratio\":0}\x04null\0\x01\x01t\xfb\xed\x03\0\0\
        \x01\x09\x03bob\x05\x07\0\x01\x01\x01\x01\x01\x01\x02\"\"";
    let claim = node.claim(b"room:echo/1").await.unwrap().unwrap();
    claim.release(Some(save[..].into())).await.unwrap();
    host(&node).await;
    let mut seat = join(&node, "ann").await;
    assert_eq!(ask(&mut seat, "a").await, "a 8");
    assert_eq!([hear(&mut seat).await, hear(&mut seat).await], ["Timer(t)", "Left(bob)"]);
}

#[tokio::test(start_paused = true)]
async fn a_burst_beyond_all_queues_is_slowed_down_and_arrives_whole() {
    use futures_util::{StreamExt, stream};
    let (_network, [node]) = fleet().await;
    open(&node).await;
    let (inputs, outputs) = join(&node, "ann").await.split();
    let input = "x".repeat(10_000);
    let send = stream::repeat(Ok(input.clone())).take(300).forward(inputs);
    let (sent, outputs) = in_time(async { tokio::join!(send, outputs.collect::<Vec<_>>()) }).await;
    assert_eq!(sent, Ok(()));
    assert!(outputs.into_iter().eq((1..=300).map(|number| Ok(format!("{input} {number}")))));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn seats_need_no_byte_streams_of_their_own() {
    let (_network, [owner, front]) = fleet().await;
    open(&owner).await;
    let mut seats = vec![join(&front, "first").await];
    let mut listener = owner.listen(b"filler").unwrap();
    let mut streams = Vec::new();
    for node in [&owner, &front] {
        let mut is_full = false;
        while !is_full {
            for stream in join_all((0..2048).map(|_| node.connect(owner.id(), b"filler"))).await {
                match stream {
                    Ok(stream) => streams.push((stream, listener.accept().await)),
                    Err(_) => is_full = true,
                }
            }
        }
        seats.push(join(node, &node.id().to_string()).await);
    }
    seats[0].send("a".into()).await.unwrap();
    for seat in &mut seats {
        while hear(seat).await != "a 1" {}
    }
}
