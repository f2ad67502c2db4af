//! What the two kinds of test fleet share: numbered machines, their folders, and the faults of the
//! network between them.
//!
//! `api/testing.rs` puts nodes of this process on a testbed, and `admin/chaos` real processes.
//! Invariant: each testbed has its own secret and folder, so its nodes join no other cluster.
//!
//! Test fleets use the same in-memory network as the simulator. Real processes reach it through a
//! UDP relay, which needs no root, and the npm package's `quorate/testing` drives `quorate chaos`,
//! so each fault is implemented once. The price is that a machine can have only one node, that each
//! packet takes at least 1 ms, and that the URL has an internal option, `test_machine`.

mod settled;

use std::fs::{self, DirBuilder};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate_base::ordered::OrdMap;
use quorate_base::variables;
use quorate_net::transport::{Link, MemoryNetwork, Secret};

pub(crate) use self::settled::settled_leader;
use crate::node::random;

const MACHINES_MAX: usize = 64;
const DELAY_MAX: Duration = Duration::from_secs(60);

/// Machines on a network with faults. Dropping it removes their folders.
#[derive(Debug)]
pub(crate) struct Testbed {
    pub(crate) network: MemoryNetwork,
    /// The address at which the others reach each machine.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The fleet's URL. It has a `?`, so a further option can follow after `&`.
    pub(crate) url: String,
    folder: PathBuf,
    /// The links with a delay or a loss, so that setting one of the two keeps the other.
    links: OrdMap<(SocketAddr, SocketAddr), Link>,
}

/// Checks the number of machines of a new fleet.
pub(crate) fn check_size(machines: usize) -> Result<(), String> {
    if (1..=MACHINES_MAX).contains(&machines) {
        return Ok(());
    }
    Err(format!("a test fleet has 1 to {MACHINES_MAX} machines, not {machines}"))
}

impl Testbed {
    pub(crate) fn new(
        addresses: Vec<SocketAddr>,
        url_options: &str,
        rng_seed: u64,
    ) -> Result<Self, String> {
        let random_text = || match random() {
            Ok(bytes) => Ok(Secret::generate(bytes).to_text()),
            Err(error) => Err(error.to_string()),
        };
        let seeds: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        let url = format!("quorate://{}@{}/test?{url_options}", random_text()?, seeds.join(","));
        let folder = variables::temp_dir().join(format!("quorate-fleet-{:.16}", random_text()?));
        let builder = &mut DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(builder, 0o700);
        let created = builder.create(&folder);
        created.map_err(|error| format!("cannot create {}: {error}", folder.display()))?;
        let network = MemoryNetwork::new(rng_seed);
        Ok(Self { network, addresses, url, folder, links: OrdMap::new() })
    }

    /// Returns a machine's rendezvous folder, which keeps its journal over a restart.
    pub(crate) fn folder(&self, machine: usize) -> PathBuf {
        self.folder.join(machine.to_string())
    }

    /// Returns a machine's address, or an error if the fleet has no such machine.
    pub(crate) fn address(&self, machine: usize) -> Result<SocketAddr, String> {
        let last = self.addresses.len() - 1;
        let unknown = || format!("there is no machine {machine}; the fleet has 0 to {last}");
        self.addresses.get(machine).copied().ok_or_else(unknown)
    }

    pub(crate) fn isolate(&self, machine: usize) -> Result<(), String> {
        self.address(machine).map(|address| self.network.isolate(address))
    }

    pub(crate) fn cut(&self, one: &[usize], other: &[usize]) -> Result<(), String> {
        self.cut_one_way(one, other)?;
        self.cut_one_way(other, one)
    }

    pub(crate) fn cut_one_way(&self, from: &[usize], to: &[usize]) -> Result<(), String> {
        for (from, to) in self.pairs(from, to)? {
            self.network.cut(from, to);
        }
        Ok(())
    }

    pub(crate) fn delay(
        &mut self,
        one: &[usize],
        other: &[usize],
        delay: Duration,
    ) -> Result<(), String> {
        if delay > DELAY_MAX {
            return Err(format!("a delay of {delay:?} exceeds the limit of {DELAY_MAX:?}"));
        }
        self.change_links(one, other, &|link| link.delay = delay)
    }

    pub(crate) fn lose(
        &mut self,
        one: &[usize],
        other: &[usize],
        share: f64,
    ) -> Result<(), String> {
        if !(0.0..=1.0).contains(&share) {
            return Err(format!("the share of lost packets is 0 to 1, not {share}"));
        }
        self.change_links(one, other, &|link| link.loss = share)
    }

    /// Ends all cuts, delays and losses.
    pub(crate) fn heal(&mut self) {
        self.links.clear();
        self.network.reset_links();
        self.network.heal();
    }

    fn change_links(
        &mut self,
        one: &[usize],
        other: &[usize],
        change: &dyn Fn(&mut Link),
    ) -> Result<(), String> {
        for (from, to) in [self.pairs(one, other)?, self.pairs(other, one)?].concat() {
            let link = self.links.entry((from, to)).or_default();
            change(link);
            self.network.set_link(from, to, *link);
        }
        Ok(())
    }

    /// Lists the links from one group to another. Having none is an error, because a test would
    /// then pass without its fault.
    fn pairs(&self, from: &[usize], to: &[usize]) -> Result<Vec<(SocketAddr, SocketAddr)>, String> {
        let mut pairs = Vec::new();
        for (sender, receiver) in from.iter().flat_map(|a| to.iter().map(move |b| (*a, *b))) {
            pairs.push((self.address(sender)?, self.address(receiver)?));
        }
        pairs.retain(|(sender, receiver)| sender != receiver);
        if pairs.is_empty() {
            return Err(format!("there is no link between the machines {from:?} and {to:?}"));
        }
        Ok(pairs)
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        // A node that is still stopping may add a file during the first attempt.
        let remove = || fs::remove_dir_all(&self.folder);
        if let Err(error) = remove().or_else(|_| remove()) {
            tracing::warn!(%error, folder = %self.folder.display(), "cannot remove the folder of a test fleet");
        }
    }
}
