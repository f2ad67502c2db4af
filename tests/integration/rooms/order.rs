//! The order of events, and inputs that cross a crash or a reconnection.

use tokio::time::Instant;

use super::counter::*;
use super::*;

#[tokio::test(start_paused = true)]
async fn a_deadline_comes_between_the_inputs_that_are_sent_again() {
    let (mut fleet, mut seat) = one_room_of::<Counter<KEEPS_DEADLINES>>().await;
    order(&mut seat, Order::Deadline(3000)).await;
    sleep(ms(2500)).await;
    assert_eq!(order(&mut seat, Order::Add).await, 1);
    fleet.kill(0).await;
    seat.send(Order::Add).await.unwrap();
    sleep(ms(600)).await;
    seat.send(Order::Add).await.unwrap();
    assert_eq!(hear_total(&mut seat).await, 2);
}

#[tokio::test(start_paused = true)]
async fn inputs_that_are_sent_again_keep_their_order_across_seats() {
    let (mut fleet, mut ann) = one_room().await;
    let mut bob = client(&fleet, 1).join("0", "bob").await.unwrap();
    for number in 0..9 {
        let seat = if number % 3 == 0 { &mut bob } else { &mut ann };
        order(seat, Order::Step(number)).await;
        sleep(ms(20)).await;
    }
    fleet.kill(0).await;
    assert_eq!(total(&mut ann).await, 9);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_new_seat_follows_the_inputs_of_the_old_one_and_counts_them() {
    for (is_dropped, has_crash) in [(true, false), (false, false), (true, true), (false, true)] {
        let (mut fleet, mut old) = one_room().await;
        fleet.delay(&[0], &[1, 2], ms(10));
        for _ in 0..20 {
            old.send(Order::AddSaved).await.unwrap();
        }
        let old = (!is_dropped).then_some(old);
        if has_crash {
            fleet.kill(0).await;
        }
        let mut new = client(&fleet, 1).join("0", "ann").await.unwrap();
        assert_eq!((new.saved_inputs(), total(&mut new).await), (20, 20));
        if let Some(mut old) = old {
            let error = failure(&mut old).await;
            assert_eq!((error.code(), error.effect()), (Some("REPLACED"), Effect::None));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_output_comes_before_the_next_event_has_ended() {
    let (_fleet, mut seat) = one_room().await;
    seat.send(Order::Add).await.unwrap();
    seat.send(Order::Hang).await.unwrap();
    assert_eq!(in_time(seat.next()).await, Some(Ok(1)));
}

#[tokio::test(start_paused = true)]
async fn a_slow_tick_and_slow_inputs_do_not_starve_each_other() {
    let (_fleet, mut seat) = one_room().await;
    order(&mut seat, Order::Tick { work: 55 }).await;
    for _ in 0..200 {
        seat.send(Order::Add).await.unwrap();
        sleep(ms(16)).await;
    }
    // The clock is simulated, so this counts ticks.
    let start = Instant::now();
    assert_eq!(total(&mut seat).await, 200);
    assert!(start.elapsed() < ms(3 * 55));
    let start = Instant::now();
    for _ in 0..10 {
        seat.send(Order::AddAfter(100)).await.unwrap();
    }
    assert_eq!(total(&mut seat).await, 210);
    assert!(start.elapsed() > ms(10 * 100 + 4 * 55));
}

#[tokio::test(start_paused = true)]
async fn one_event_sends_up_to_its_limit_to_a_player_who_reads_later() {
    let (_fleet, mut seat) = one_room().await;
    seat.send(Order::Flood(200_000)).await.unwrap();
    sleep(secs(10)).await;
    assert_eq!(total(&mut seat).await, (4 << 20) / 33);
}

#[tokio::test(start_paused = true)]
async fn large_answers_in_a_row_wait_for_each_other() {
    let (_fleet, mut seat) = one_room().await;
    for _ in 0..2 {
        seat.send(Order::Flood(35_000)).await.unwrap();
    }
    assert_eq!(total(&mut seat).await, 35_000);
}

#[tokio::test(start_paused = true)]
async fn the_id_of_a_finished_room_is_free_at_once() {
    let (mut fleet, mut ann) = one_room().await;
    let _bob = client(&fleet, 1).join("0", "bob").await.unwrap();
    fleet.kill(1).await;
    sleep(secs(4)).await;
    order(&mut ann, Order::Add).await;
    order(&mut ann, Order::Finish).await;
    assert_eq!(in_time(ann.next()).await, None);
    assert_eq!(total(&mut fill(&fleet, 2, 1).await[0]).await, 0);
}
