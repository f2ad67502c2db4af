//! The responders in the embedding process, started by `RESPOND NAME [REDIS]`.
//!
//! Control commands arrive as requests on the channel `NAME`, and take effect before their reply.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use quorate::adapters::resp;
use quorate::node::Node;
use quorate::pubsub::Responder;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::channel_name;
use super::over_pubsub::Echo;
use crate::harness::failure::{Failure, Outcome};

/// Starts responding through the Rust API, this node's Redis port and, if given, a redis-server.
pub(crate) async fn start(node: &Node, words: &[Bytes]) -> Outcome<String> {
    let to_failure = |error: &dyn std::fmt::Display| Failure::new(error.to_string());
    let config =
        resp::Config { listen: SocketAddr::from(([127, 0, 0, 1], 0)), ..resp::Config::default() };
    let port =
        resp::Server::bind(node.clone(), config).await.map_err(|error| to_failure(&error))?;
    let mut redis_echoes = BTreeMap::from([("port", Echo::connect(port.address()).await?)]);
    if let Some(word) = words.get(1) {
        let address = String::from_utf8_lossy(word)
            .parse::<SocketAddr>()
            .map_err(|error| to_failure(&error))?;
        redis_echoes.insert("redis", Echo::connect(address).await?);
    }
    let respond = |channel: &[u8]| node.respond(channel).map_err(|error| to_failure(&error));
    let commands = respond(words.first().ok_or_else(|| Failure::new("no name"))?)?;
    let held = hold(respond(b"hold")?);
    let mut peer = Peer { node: node.clone(), redis_echoes, echoes: BTreeMap::new(), held };
    tokio::spawn(async move {
        let _port = port;
        while let Some(command) = commands.next().await {
            let text = String::from_utf8_lossy(command.payload()).into_owned();
            let result = peer.execute(&text).await;
            drop(
                command.reply(result.unwrap_or_else(|failure| format!("failed: {failure}")).into()),
            );
        }
    });
    Ok(String::new())
}

/// Holds requests without replying, and returns a watch on their count.
fn hold(responder: Responder) -> watch::Receiver<usize> {
    let (count_tx, count) = watch::channel(0);
    tokio::spawn(async move {
        let mut held = Vec::new();
        while let Some(request) = responder.next().await {
            held.push(request);
            count_tx.send_replace(held.len());
        }
    });
    count
}

struct Peer {
    node: Node,
    redis_echoes: BTreeMap<&'static str, Echo>,
    echoes: BTreeMap<String, Vec<JoinHandle<()>>>,
    held: watch::Receiver<usize>,
}

impl Peer {
    /// Executes a control command: `held`, or `open|close METHOD PREFIX COUNT`.
    async fn execute(&mut self, command: &str) -> Outcome<String> {
        let words: Vec<&str> = command.split(' ').collect();
        match words[..] {
            ["held"] => return Ok(self.held.borrow().to_string()),
            [action, method, prefix, count] => {
                let count = count.parse().map_err(|_| Failure::new("not a count"))?;
                match (action, self.redis_echoes.get(method)) {
                    ("open", Some(echo)) => echo.listen(prefix, count).await?,
                    ("close", Some(echo)) => echo.unlisten(prefix, count).await?,
                    ("open", None) => self.open(prefix, count)?,
                    _ => self.echoes.remove(prefix).into_iter().flatten().for_each(|t| t.abort()),
                }
            }
            _ => return Err(Failure::new("not an order")),
        }
        Ok("done".to_owned())
    }

    fn open(&mut self, prefix: &str, count: usize) -> Outcome {
        for number in 0..count {
            let responder = self.node.respond(channel_name(prefix, number).as_bytes());
            let responder = responder.map_err(|error| Failure::new(error.to_string()))?;
            let echo = tokio::spawn(async move {
                while let Some(request) = responder.next().await {
                    let payload = request.payload().clone();
                    // The reply is short, so it cannot exceed the size limit.
                    drop(request.reply(payload));
                }
            });
            self.echoes.entry(prefix.to_owned()).or_default().push(echo);
        }
        Ok(())
    }
}
