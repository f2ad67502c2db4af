//! Streams the contents and the changes of a hash or set to a node that has no copy of the data (a
//! light node), so that its program can keep a live view of the key.
//!
//! This runs on the *gateway*, the replica that serves that node. Each view has a byte stream of
//! its own.
//!
//! ```text
//! light node ── the key ──► gateway        a message: its length in 4 bytes, then its encoding
//!            ◄─── pages ───
//! ```
//!
//! Invariant: the gateway ends the stream at a gap, so a stream has one snapshot and misses nothing.
//!
//! The back pressure of a separate byte stream keeps a slow reader from delaying the feed, the
//! stream on which the gateway serves all other calls of that node.

use std::io;

use bytes::Bytes;
use quorate_base::codec;
use quorate_net::tunnel::ByteStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::pages::Pages;
use crate::node::Node;

/// The name of the service. A change to the messages needs a new name.
pub(super) const SERVICE: &[u8] = b"\0quorate:follow:1";

/// Accepts followers until the node leaves.
pub(in crate::node) async fn serve(node: Node) {
    let mut listener = match node.listen(SERVICE) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "cannot serve the followers of light nodes"),
    };
    let accept = async {
        while let Some(stream) = listener.accept().await {
            let gateway = node.clone();
            node.spawn("follower of a light node", async move {
                if let Err(error) = send_pages(&gateway, stream).await {
                    tracing::debug!(%error, "the stream to a follower has ended");
                }
            });
        }
    };
    node.life().run_until_end(accept).await;
}

async fn send_pages(node: &Node, mut stream: ByteStream) -> io::Result<()> {
    let key = timeout(node.config().consensus.request_timeout, receive(&mut stream)).await??;
    let key = codec::decode(&key).map_err(io::Error::other)?;
    let Some(copy) = node.consensus().hold_copy() else { return Ok(()) };
    let mut pages = Pages::open(node, copy, key).await.map_err(io::Error::other)?;
    loop {
        let page = tokio::select! {
            biased;
            // The follower sends nothing more, so this completes when it is dropped.
            _closed = stream.read_u8() => None,
            page = pages.next() => page,
        };
        let Some(page) = page else { return Ok(()) };
        send(&mut stream, codec::encode(&page)).await?;
    }
}

pub(super) async fn send(stream: &mut ByteStream, message: Bytes) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), &message[..]].concat()).await
}

pub(super) async fn receive(stream: &mut ByteStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await? as usize;
    if length > codec::LIMIT {
        let text = format!("a message of {length} bytes exceeds the limit of {}", codec::LIMIT);
        return Err(io::Error::other(text));
    }
    // The buffer grows as the bytes arrive, so a false length reserves no memory.
    let mut message = Vec::new();
    if stream.take(length as u64).read_to_end(&mut message).await? < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(message)
}
