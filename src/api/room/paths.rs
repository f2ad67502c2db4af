//! Finds the way from a player's connection to the process that hosts the room: directly within
//! this process, or on a *trunk*, a byte stream that many connections share.
//!
//! Invariant: all handles of a node share one trunk to each host of a kind, and one attempt to dial it.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use quorate_net::tunnel::{self, WIDE_PREFIX};
use tokio::sync::OnceCell;

use super::activity::Activity;
use super::host::Host;
use super::kind::Kind;
use super::response_timeout::Watchlist;
use super::trunk::{Pump, Trunk};
use super::wire::Wire;
use crate::node::Node;

type Dial = OnceCell<Result<Arc<Trunk>, tunnel::Error>>;

/// What the seats of one node share. The node owns this, so nothing in it may own the node.
#[derive(Debug, Default)]
pub(super) struct Paths {
    /// By the name of the kind.
    hosts: Mutex<OrdMap<String, Weak<Host>>>,
    trunks: Mutex<OrdMap<(String, NodeId), Arc<Dial>>>,
    pub(super) watchlist: Watchlist,
}

pub(super) enum Path {
    Local(Arc<Host>),
    Remote(Arc<Trunk>),
}

/// Returns the name of the service on which the hosts of `kind` accept trunks.
pub(super) fn service(kind: &Kind) -> Vec<u8> {
    format!("{WIDE_PREFIX}seats:{}", kind.name).into_bytes()
}

impl Paths {
    pub(super) fn of(node: &Node) -> &Self {
        let paths = node.room_paths().get_or_init(|| Box::new(Self::default()));
        paths.downcast_ref().expect("only the line above sets it")
    }

    pub(super) fn add_host(&self, host: &Arc<Host>) {
        self.hosts.lock().insert(host.kind().name.clone(), Arc::downgrade(host));
    }

    /// Returns what the room `id` is doing, if it runs in this process.
    pub(super) fn activity(&self, kind: &Kind, id: &str) -> Activity {
        let host = self.hosts.lock().get(&kind.name).and_then(Weak::upgrade);
        host.and_then(|it| it.inbox(id)).map_or(Activity::Other, |inbox| inbox.activity())
    }

    pub(super) async fn find(&self, kind: &Kind, host: NodeId) -> Result<Path, tunnel::Error> {
        let own = self.hosts.lock().get(&kind.name).and_then(Weak::upgrade);
        if let Some(own) = own.filter(|_| host == kind.node.id()) {
            return Ok(Path::Local(own));
        }
        let connect = || async {
            let stream = kind.node.connect_with_cause(host, &service(kind)).await?;
            let pump = Pump::new(Wire::new(stream), None);
            let trunk = Arc::clone(&pump.trunk);
            kind.node.spawn("trunk", pump.run());
            Ok(trunk)
        };
        self.dial(kind, host).get_or_init(connect).await.clone().map(Path::Remote)
    }

    fn dial(&self, kind: &Kind, host: NodeId) -> Arc<Dial> {
        let is_usable = |dial: &Arc<Dial>| match dial.get() {
            Some(outcome) => outcome.as_ref().is_ok_and(|trunk| !trunk.has_ended()),
            None => Arc::strong_count(dial) > 1,
        };
        let key = (kind.name.clone(), host);
        let mut trunks = self.trunks.lock();
        if !trunks.get(&key).is_some_and(is_usable) {
            trunks.retain(|_, dial| is_usable(dial));
        }
        Arc::clone(trunks.entry(key).or_default())
    }
}
