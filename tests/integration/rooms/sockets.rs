//! A seat behind a socket.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::{Sink, Stream};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::counter::*;
use super::{Fleet, in_time, ms, sleep};

/// One end of a socket in memory.
pub(super) struct Socket {
    sender: mpsc::Sender<String>,
    receiver: mpsc::Receiver<String>,
}

impl Socket {
    /// Has `machine` serve a seat in the room `id`, and returns the client's end.
    fn connect(fleet: &mut Fleet, machine: usize, id: &'static str) -> Self {
        Self::connect_as(fleet, machine, id, "bob")
    }

    pub(super) fn connect_as(
        fleet: &mut Fleet,
        machine: usize,
        id: &'static str,
        player: &'static str,
    ) -> Self {
        let (sender, incoming) = mpsc::channel(1024);
        let (outgoing, receiver) = mpsc::channel(1024);
        let server = Self { sender: outgoing, receiver: incoming };
        let rooms = client(fleet, machine);
        fleet.spawn(machine, |_| async move {
            quorate::room::serve(rooms.join(id, player).await, server).await
        });
        Self { sender, receiver }
    }

    pub(super) fn send(&self, message: &Value) {
        let _is_open = self.sender.try_send(message.to_string()).is_ok();
    }

    /// Skips to the next message with this field, and returns the field.
    pub(super) async fn hear(&mut self, name: &str) -> Value {
        loop {
            let text = in_time(self.receiver.recv()).await.unwrap();
            if let Some(body) = serde_json::from_str::<Value>(&text).unwrap().get(name) {
                return body.clone();
            }
        }
    }
}

impl Stream for Socket {
    type Item = Result<String, ()>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.receiver.poll_recv(context).map(|text| text.map(Ok))
    }
}

impl Sink<String> for Socket {
    type Error = ();

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), ()>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, text: String) -> Result<(), ()> {
        self.sender.try_send(text).map_err(drop)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), ()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), ()>> {
        Poll::Ready(Ok(()))
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_learns_which_inputs_to_send_again_when_its_process_ends() {
    for is_killed in [false, true] {
        let (mut fleet, mut ann) = one_room().await;
        let step = |number| json!({"input": Order::Step(number)});
        let mut first = Socket::connect(&mut fleet, 1, "0");
        assert_eq!(first.hear("joined").await, json!({"roomId": "0", "saved": 0}));
        let play = async {
            for number in 0..100 {
                first.send(&step(number));
                sleep(ms(1)).await;
            }
        };
        let end = async {
            sleep(ms(20)).await;
            if is_killed { fleet.kill(1).await } else { fleet.stop(1).await }
        };
        tokio::join!(play, end);
        let mut second = Socket::connect(&mut fleet, 0, "0");
        let saved = second.hear("joined").await["saved"].as_u64().unwrap();
        assert!((1..100).contains(&saved), "{saved}");
        (saved..100).for_each(|number| second.send(&step(number)));
        second.send(&json!("leave"));
        assert_eq!(second.hear("end").await["error"], Value::Null);
        assert_eq!(total(&mut ann).await, 100);
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_is_told_why_its_seat_has_ended() {
    let (mut fleet, _ann) = one_room().await;
    assert_eq!(Socket::connect(&mut fleet, 1, "none").hear("end").await["code"], "NOROOM");
    for (message, retry) in [(json!(7), false), (json!({"input": 7}), true)] {
        let mut browser = Socket::connect(&mut fleet, 1, "0");
        browser.send(&message);
        let end = browser.hear("end").await;
        assert!(
            end["retry"] == retry && end["error"].as_str().unwrap().contains("cannot read"),
            "{end}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_keeps_sending_hears_heartbeats_while_nothing_is_saved() {
    let (mut fleet, _ann) = one_room().await;
    let mut browser = Socket::connect(&mut fleet, 1, "0");
    browser.hear("joined").await;
    fleet.isolate(1);
    for _ in 0..11 {
        browser.send(&json!({"input": Order::Add}));
        sleep(ms(1000)).await;
    }
    assert_eq!(browser.receiver.len(), 2);
}
