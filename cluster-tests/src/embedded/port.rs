//! The client port of the embedding program, which maps RESP3 requests to Rust API calls.
//!
//! Requests are handled one at a time and bypass the command handling of the real Redis port.
//! `FANOUT` belongs to `bench fanout`, and `RESPOND` to `scenario responders`.
#![expect(clippy::wildcard_enum_match_arm, reason = "few of many kinds are meant, here and later")]

use bytes::{Bytes, BytesMut};
use quorate::node::{Consistency, Node};
use quorate::pubsub::{Cause, Delivery, Kind, Policy, Subscriber};
use quorate::time::Clock;
use quorate_data::command::{Command, Operation, Reply, Request, Watched};
use quorate_data::resp::{Decoder, Encoder, Limits, Version};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::bench::fanout::inside::Program;
use crate::harness::failure::{Failure, Outcome};
use crate::scenario::responders::hold_requests;

/// The reply to `HELLO`, by which clients recognize this port.
pub(crate) const GREETING: &str = "embedded";
/// Names a bug that the test programs are to have; see `partitions --plant`.
pub(crate) const PLANT_VARIABLE: &str = "QUORATE_TEST_PLANT";

pub(super) async fn serve(node: &Node, listener: &TcpListener) -> Outcome {
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let connection = Connection::new(node, stream);
        // Errors are ignored, because the client sees the connection close.
        drop(tokio::spawn(async move { drop(connection.run().await) }));
    }
}

struct Connection {
    node: Node,
    stream: TcpStream,
    is_bound: bool,
    reads_stale: bool,
    subscriber: Option<Subscriber>,
    fanout: Program,
}

enum Input {
    Bytes(usize),
    Delivery(Delivery),
}

impl Connection {
    fn new(node: &Node, stream: TcpStream) -> Self {
        let (node, fanout) = (node.clone(), Program::new(node));
        let reads_stale = std::env::var(PLANT_VARIABLE).is_ok_and(|bug| bug == "stale-reads");
        Self { node, stream, is_bound: false, reads_stale, subscriber: None, fanout }
    }

    async fn run(mut self) -> Outcome {
        let mut decoder = Decoder::new(Limits::default());
        decoder.set_authenticated(true);
        let (mut unread, mut out) = (BytesMut::new(), BytesMut::new());
        loop {
            let decoded = decoder.decode(&mut unread).map_err(|e| Failure::new(e.to_string()))?;
            if let Some(words) = decoded {
                self.handle(&words, &mut out).await;
            } else {
                match self.next(&mut unread).await? {
                    Input::Bytes(0) => return Ok(()),
                    Input::Bytes(_) => continue,
                    Input::Delivery(delivery) => write_delivery(&delivery, &mut out),
                }
            }
            self.stream.write_all(&out).await?;
            out.clear();
        }
    }

    async fn next(&mut self, unread: &mut BytesMut) -> Outcome<Input> {
        let Some(subscriber) = &self.subscriber else {
            return Ok(Input::Bytes(self.stream.read_buf(unread).await?));
        };
        tokio::select! {
            read = self.stream.read_buf(unread) => Ok(Input::Bytes(read?)),
            delivery = subscriber.receive() => {
                delivery.map(Input::Delivery).map_err(|error| Failure::new(error.to_string()))
            }
        }
    }

    async fn handle(&mut self, words: &[Bytes], out: &mut BytesMut) {
        let name = words.first().map(|word| word.to_ascii_uppercase()).unwrap_or_default();
        if let (b"UNSUBSCRIBE", [channel]) = (&name[..], words.get(1..).unwrap_or_default()) {
            return self.unsubscribe(channel, out);
        }
        let mut encoder = Encoder::new(out, Version::Resp3);
        match (&name[..], words.get(1..).unwrap_or_default()) {
            (b"HELLO", _) => encoder.bulk(GREETING.as_bytes()),
            (b"AUTH" | b"QUORATE.SUBSCRIBER", _) => encoder.ok(),
            (b"INFO", _) => {
                let micros = Clock::system().now().as_millis() * 1_000;
                encoder.bulk(format!("server_time_usec:{micros}\r\n").as_bytes());
            }
            (b"QUORATE.BIND", _) => {
                self.is_bound = true;
                encoder.ok();
            }
            (b"PUBLISH", [channel, payload]) => {
                match self.node.publish(Kind::Channel, channel, payload.clone()) {
                    Ok(count) => encoder.integer(i64::try_from(count.await).unwrap_or(i64::MAX)),
                    Err(error) => encoder.error(&format!("CLUSTERDOWN {error}")),
                }
            }
            (b"SUBSCRIBE", [channel]) => self.subscribe(channel, &mut encoder).await,
            (b"FANOUT", [line]) => {
                write_outcome(
                    self.fanout.execute(&String::from_utf8_lossy(line)).await,
                    &mut encoder,
                );
            }
            (b"RESPOND", [name]) => write_outcome(hold_requests(&self.node, name), &mut encoder),
            (b"CAS", [key, from, value]) => match self.compare_and_set(key, from, value).await {
                Ok(reply) => write(&reply, &mut encoder),
                Err(text) => encoder.error(&text),
            },
            _ => match self.execute(words).await {
                Ok(reply) => write(&reply, &mut encoder),
                Err(text) => encoder.error(&text),
            },
        }
    }

    async fn subscribe(&mut self, channel: &Bytes, encoder: &mut Encoder<'_>) {
        let subscriber = self.subscriber.get_or_insert_with(|| self.node.subscriber());
        match subscriber.subscribe_with(Kind::Channel, channel, Policy::DropOldest) {
            Ok(subscription) => {
                if subscription.in_effect().await {
                    confirm("subscribe", channel, encoder);
                } else {
                    encoder.error("CLUSTERDOWN this node has stopped");
                }
            }
            Err(error) => encoder.error(&format!("CLUSTERDOWN {error}")),
        }
    }

    /// Ends a subscription. Queued messages are written before the confirmation.
    fn unsubscribe(&self, channel: &Bytes, out: &mut BytesMut) {
        let subscriber = self.subscriber.as_ref();
        let Some(subscriber) =
            subscriber.filter(|subscriber| subscriber.unsubscribe(Kind::Channel, channel))
        else {
            return Encoder::new(out, Version::Resp3).error("ERR not subscribed");
        };
        let mut queued = subscriber.meter().read().queued;
        while queued > 0
            && let Ok(Some(delivery)) = subscriber.try_receive()
        {
            queued -= u64::from(matches!(delivery, Delivery::Message(_)));
            write_delivery(&delivery, out);
        }
        confirm("unsubscribe", channel, &mut Encoder::new(out, Version::Resp3));
    }

    async fn execute(&self, words: &[Bytes]) -> Result<Reply, String> {
        self.request(Request::One(operation(words)?)).await
    }

    async fn request(&self, request: Request) -> Result<Reply, String> {
        if self.reads_stale && !request.is_write() {
            let replies = self.node.read(&[request], Consistency::Local).await;
            return replies.map_err(|it| it.to_string())?.pop().ok_or("UNKNOWN no reply".into());
        }
        let replies = if self.is_bound && request.is_write() {
            self.node.bound().execute(vec![request]).await
        } else {
            self.node.execute(vec![request]).await
        };
        let reply = replies.into_iter().next_back();
        reply.ok_or("UNKNOWN no reply")?.map_err(|error| error.to_string())
    }

    /// Sets `key` to `value` if it holds `from`. An empty `from` matches a missing key.
    async fn compare_and_set(
        &self,
        key: &Bytes,
        from: &Bytes,
        value: &Bytes,
    ) -> Result<Reply, String> {
        // A failure before the transaction is sent had no effect, whatever the error says.
        let retryable = |text: String| format!("TRYAGAIN before the transaction: {text}");
        let revision = self.node.revision().await.map_err(|error| retryable(error.to_string()))?;
        let current = self.execute(&["GET".into(), key.clone()]).await.map_err(retryable)?;
        let is_match = match &current {
            Reply::Nil => from.is_empty(),
            Reply::Bulk(bytes) => bytes == from,
            other => return Err(format!("ERR read {other:?}")),
        };
        if !is_match {
            return Ok(Reply::Integer(0));
        }
        let watched = vec![Watched { database: 0, key: key.clone(), revision }];
        let set = operation(&["SET".into(), key.clone(), value.clone()])?;
        let request = Request::Transaction { watched, operations: vec![set] };
        Ok(match self.request(request).await? {
            Reply::Nil | Reply::NilArray => Reply::Integer(0),
            Reply::Array(_) => Reply::Integer(1),
            other => other,
        })
    }
}

fn write_outcome(outcome: Outcome<String>, encoder: &mut Encoder<'_>) {
    match outcome {
        Ok(text) => encoder.bulk(text.as_bytes()),
        Err(failure) => encoder.error(&format!("ERR {failure}")),
    }
}

fn operation(words: &[Bytes]) -> Result<Operation, String> {
    let command = Command::parse(words).map_err(|error| error.to_string())?;
    Ok(Operation::new(0, command))
}

fn confirm(kind: &str, channel: &Bytes, encoder: &mut Encoder<'_>) {
    encoder.push(3);
    encoder.bulk(kind.as_bytes());
    encoder.bulk(channel);
    encoder.integer(1);
}

fn write_delivery(delivery: &Delivery, out: &mut BytesMut) {
    let mut encoder = Encoder::new(out, Version::Resp3);
    match delivery {
        Delivery::Message(message) => {
            encoder.push(3);
            encoder.bulk(b"message");
            encoder.bulk(&message.channel);
            encoder.bulk(&message.payload);
        }
        Delivery::Lost(lost) => {
            let (cause, publisher): (&[u8], _) = match lost.cause {
                Cause::Slow => (b"slow", None),
                Cause::Link { publisher } => (b"link", Some(publisher.to_string())),
                Cause::Links => (b"link", None),
                Cause::Keyspace => (b"keyspace", None),
            };
            encoder.push(4);
            encoder.bulk(b"quorate.lost");
            encoder.bulk(cause);
            match lost.count {
                Some(count) => encoder.integer(i64::try_from(count).unwrap_or(i64::MAX)),
                None => encoder.nil(),
            }
            match publisher {
                Some(publisher) => encoder.bulk(publisher.as_bytes()),
                None => encoder.nil(),
            }
        }
    }
}

fn write(reply: &Reply, encoder: &mut Encoder<'_>) {
    match reply {
        Reply::Ok => encoder.ok(),
        Reply::Status(text) => encoder.status(text),
        Reply::Nil | Reply::NilArray => encoder.nil(),
        Reply::Integer(number) => encoder.integer(*number),
        Reply::Bulk(bytes) => encoder.bulk(bytes),
        Reply::Double(number) => encoder.double(*number),
        Reply::Coordinate(degrees) => encoder.coordinate(*degrees),
        Reply::Text(text) => encoder.status(text),
        Reply::Boolean(value) => encoder.boolean(*value),
        Reply::Published(_, reply) => write(reply, encoder),
        Reply::Error(error) => encoder.error(&error.to_string()),
        Reply::Blocked(_) => encoder.error("ERR this command cannot wait here"),
        Reply::Array(items)
        | Reply::Set(items)
        | Reply::Map(items)
        | Reply::Pairs(items)
        | Reply::Keyed(items) => {
            // Pairs are flattened, since the client knows the reply's shape.
            encoder.array(items.len());
            items.iter().for_each(|item| write(item, encoder));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unsubscribe_is_confirmed_after_queued_messages() {
        let node = Node::start(quorate::Config::default()).await.expect("a node");
        node.ready().await;
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let stream = TcpStream::connect(address).await.expect("a connection");
        let mut connection = Connection::new(&node, stream);
        let request = |word: &'static str| [Bytes::from(word), Bytes::from("c")];
        let mut out = BytesMut::new();
        connection.handle(&request("SUBSCRIBE"), &mut out).await;
        out.clear();
        for payload in ["one", "two"] {
            drop(node.publish(Kind::Channel, b"c", payload.into()).expect("published"));
        }
        connection.handle(&request("UNSUBSCRIBE"), &mut out).await;
        let text = String::from_utf8_lossy(&out).into_owned();
        let at = |word: &str| text.find(word).expect(&text);
        assert!(at("one") < at("two") && at("two") < at("unsubscribe"), "{text}");
        let subscriber = connection.subscriber.expect("a subscriber");
        assert!(subscriber.try_receive().is_ok_and(|next| next.is_none()), "nothing comes after");
        node.leave().await;
    }
}
