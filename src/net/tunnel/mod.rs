//! Ordered, reliable byte streams between nodes, with backpressure. Cheap enough to open one per
//! player.
//!
//! All streams from one node to another share one transport stream, the *link*, which has a lower
//! priority than votes and the log. A stalled reader blocks only its own stream. A link with a
//! [resumable](ByteStream::set_resumable) stream can continue on a new transport stream.
//!
//! ```text
//! ByteStream ─► link (buffers, flow control) ─► frame ─► transport ─► link ─► ByteStream ◄─ Listener::accept
//! ```
//!
//! # Design
//!
//! The streams share one QUIC stream because a connection allows only 64 by default, and has to
//! carry thousands of players. The price is that a lost packet delays all of them. Each stream also
//! moves at most one window in each round trip: 64 KiB, or 4 MiB if it carries the seats of Rust
//! rooms.
//!
//! A link never waits to fill a packet. It sends together all that is ready when its task runs,
//! which is most of a tick's messages for one peer. The inputs of players for one peer are several
//! milliseconds apart, so a wait of 1 ms would cost a wake-up for each and combine only a few. The
//! price is about one packet for each forwarded input.

mod carrier;
mod frame;
mod link;
mod stream;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::codec;
use quorate_base::ids::{FormationId, GroupId, NodeId};
use quorate_base::ordered::OrdMap;
use tokio::sync::mpsc;
use tokio::time::timeout;

use self::carrier::{Carrier, End, Resumption};
#[doc(hidden)]
pub use self::frame::WIDE_PREFIX;
use self::frame::{Frame, Message};
use self::link::Link;
pub use self::stream::ByteStream;
use crate::transport::{self, Class, Inbound, Peer, Purpose, Transport};

const PURPOSE: Purpose =
    Purpose { class: Class::Tunnel, group: GroupId(0), formation: FormationId::NONE };
const SERVICE_LEN_MAX: usize = 255;
/// How many streams may wait for [`Listener::accept`].
const BACKLOG_MAX: usize = 4096;
/// How long another node may take to accept or refuse a stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// An error from opening a stream or listening on a service.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request was refused. Retrying will not help until the operator changes something.
    #[error("{0}")]
    Refused(String),
    /// The other node is gone or does not answer. Look up the destination again before retrying.
    #[error("{0}")]
    Unreachable(String),
    /// The service has no listener. `Node::connect` reports this as [`Self::Refused`].
    #[doc(hidden)]
    #[error("{0}")]
    NoListener(String),
}

/// Why the other end has refused a stream.
#[derive(Debug)]
enum Refusal {
    NoListener,
    Other(String),
}

/// Accepts the streams opened to one service.
///
/// Dropping the listener ends the service, but not the streams already accepted.
#[derive(Debug)]
pub struct Listener {
    service: Bytes,
    inbox: mpsc::Receiver<ByteStream>,
    services: Arc<Services>,
}

impl Listener {
    /// Waits for the next stream. Returns `None` once the node leaves.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn accept(&mut self) -> Option<ByteStream> {
        self.inbox.recv().await
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.services.0.lock().remove(&self.service);
    }
}

#[derive(Debug, Default)]
struct Services(Mutex<OrdMap<Bytes, mpsc::Sender<ByteStream>>>);

impl Services {
    /// Reserves a slot in the backlog of `service`, or returns the reason for refusing.
    fn reserve(&self, service: &[u8]) -> Result<mpsc::OwnedPermit<ByteStream>, Refusal> {
        let name = || String::from_utf8_lossy(service);
        let listener = self.0.lock().get(service).cloned();
        let listener = listener.ok_or(Refusal::NoListener)?;
        let permit = listener.try_reserve_owned();
        permit.map_err(|_| {
            Refusal::Other(format!("{BACKLOG_MAX} streams wait for '{}' already", name()))
        })
    }
}

/// The outbound link to one node. Locked while dialling, so concurrent connects share a link.
type OutboundLink = Arc<tokio::sync::Mutex<Weak<Link>>>;

#[derive(Debug)]
struct InboundLink {
    number: u64,
    link: Weak<Link>,
    resumptions: mpsc::Sender<Resumption>,
}

#[derive(Debug)]
#[doc(hidden)]
pub struct Tunnels {
    transport: Arc<Transport>,
    services: Arc<Services>,
    outbound: Mutex<OrdMap<NodeId, OutboundLink>>,
    /// The number of the next outbound link.
    next_number: AtomicU64,
    /// The newest link that each node has dialled.
    inbound: Mutex<OrdMap<NodeId, InboundLink>>,
    /// Inbound and outbound links. Each lives as long as its task or one of its streams.
    links: Mutex<Vec<Weak<Link>>>,
}

fn check_service(service: &[u8]) -> Result<Bytes, Error> {
    let size = service.len();
    if size > SERVICE_LEN_MAX {
        let text =
            format!("a service name of {size} bytes exceeds the limit of {SERVICE_LEN_MAX} bytes");
        return Err(Error::Refused(text));
    }
    Ok(Bytes::copy_from_slice(service))
}

#[doc(hidden)]
impl Tunnels {
    pub fn new(transport: Transport) -> Self {
        Self {
            transport: Arc::new(transport),
            services: Arc::default(),
            outbound: Mutex::default(),
            next_number: AtomicU64::new(0),
            inbound: Mutex::default(),
            links: Mutex::default(),
        }
    }

    pub fn listen(&self, service: &[u8]) -> Result<Listener, Error> {
        let service = check_service(service)?;
        let mut services = self.services.0.lock();
        if services.contains_key(&service) {
            let name = String::from_utf8_lossy(&service);
            return Err(Error::Refused(format!("this node listens to '{name}' already")));
        }
        let (sender, inbox) = mpsc::channel(BACKLOG_MAX);
        services.insert(service.clone(), sender);
        Ok(Listener { service, inbox, services: Arc::clone(&self.services) })
    }

    pub async fn connect(
        &self,
        node: NodeId,
        peer: &Peer,
        service: &[u8],
    ) -> Result<ByteStream, Error> {
        let service = check_service(service)?;
        let connect = async { self.link_to(node, peer).await?.open(service).await };
        let timed_out =
            |_| Error::Unreachable(format!("node {node} did not answer in {CONNECT_TIMEOUT:?}"));
        timeout(CONNECT_TIMEOUT, connect).await.map_err(timed_out)?
    }

    async fn link_to(&self, node: NodeId, peer: &Peer) -> Result<Arc<Link>, Error> {
        let outbound = Arc::clone(self.outbound.lock().entry(node).or_default());
        let mut outbound = outbound.lock().await;
        if let Some(link) = outbound.upgrade() {
            if link.is_paused() && link.dialled.get() != Some(&peer.address) {
                link.fail("the node has another address now");
            } else if link.reserve() {
                return Ok(link);
            }
        }
        let link = if node == self.transport.identity().node {
            let near = self.new_link(node, false);
            let far = self.new_link(node, false);
            self.transport.task("local tunnel").spawn(link::run_loopback(
                Arc::clone(&near),
                far,
                Arc::clone(&self.services),
            ));
            near
        } else {
            let opened = self.transport.open(peer, PURPOSE);
            let (sender, receiver, _) = opened.await.map_err(|error| {
                let is_refused = matches!(error, transport::Error::Refused { .. });
                if is_refused {
                    Error::Refused(error.to_string())
                } else {
                    Error::Unreachable(error.to_string())
                }
            })?;
            let link = self.new_link(node, true);
            link.dialled.get_or_init(|| peer.address);
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            let transport = Arc::downgrade(&self.transport);
            let end = End::Dialling { transport, peer: *peer, number };
            let run = carrier::run(Arc::clone(&link), Carrier { sender, receiver }, end);
            self.transport.task("tunnel link").spawn(run);
            link
        };
        *outbound = Arc::downgrade(&link);
        Ok(link)
    }

    fn new_link(&self, node: NodeId, can_resume: bool) -> Arc<Link> {
        let link = Arc::new(Link::new(node, can_resume));
        let mut links = self.links.lock();
        links.retain(|link| link.strong_count() > 0);
        links.push(Arc::downgrade(&link));
        link
    }

    /// Serves a link that another node has dialled, until it ends.
    pub async fn serve(&self, inbound: Inbound) {
        let Inbound { remote, sender, mut receiver, .. } = inbound;
        let Ok(Some(first)) = receiver.receive().await else { return };
        let Ok(first) = codec::decode::<Frame>(&first) else { return };
        let carrier = Carrier { sender, receiver };
        if let (_, Message::Resume { link, received }) = first {
            return self.resume(remote.id, link, (carrier, received));
        }
        let (_, Message::Begin(number)) = first else { return };
        let link = self.new_link(remote.id, true);
        let (sender, resumptions) = mpsc::channel(1);
        let entry = InboundLink { number, link: Arc::downgrade(&link), resumptions: sender };
        {
            let mut inbound = self.inbound.lock();
            inbound.retain(|_, entry| !entry.resumptions.is_closed());
            // This ends any pause of the node's previous link, which it has given up.
            inbound.insert(remote.id, entry);
        }
        let end = End::Accepting { services: Arc::clone(&self.services), resumptions };
        Box::pin(carrier::run(link, carrier, end)).await;
    }

    /// Passes a new transport stream to its link, or finishes it if that link is gone.
    fn resume(&self, node: NodeId, number: u64, (mut carrier, received): Resumption) {
        let inbound = self.inbound.lock();
        let entry = inbound.get(&node).filter(|entry| entry.number == number);
        let link = entry.and_then(|entry| entry.link.upgrade()).filter(|link| link.is_up());
        let Some((entry, link)) = entry.zip(link) else { return carrier.sender.finish() };
        // This end may not have noticed the break yet.
        link.interrupt("the other node has lost the link");
        // If that fails, the stream is dropped, and the other node tries again.
        let _full = entry.resumptions.try_send((carrier, received));
    }

    /// Interrupts the links to and from the nodes for which `is_gone` returns `true`. Their streams
    /// fail, unless they are resumable.
    pub fn disconnect(&self, is_gone: impl Fn(NodeId) -> bool, reason: &str) {
        let links = self.all_links();
        links.iter().filter(|link| is_gone(link.node)).for_each(|link| link.interrupt(reason));
        // A paused link stays the only one to its node, so that it can resume.
        let is_paused = |node| links.iter().any(|link| link.node == node && link.is_paused());
        // Entries of nodes that were paused at their end are removed at a later call.
        let is_unused = |link: &OutboundLink| {
            Arc::strong_count(link) == 1 && link.try_lock().is_ok_and(|it| it.strong_count() == 0)
        };
        let mut outbound = self.outbound.lock();
        outbound.retain(|node, link| is_paused(*node) || !is_gone(*node) && !is_unused(link));
    }

    pub fn stop(&self) {
        self.services.0.lock().clear();
        self.outbound.lock().clear();
        self.all_links().iter().for_each(|link| link.fail("this node has stopped"));
    }

    fn all_links(&self) -> Vec<Arc<Link>> {
        self.links.lock().iter().filter_map(Weak::upgrade).collect()
    }
}
