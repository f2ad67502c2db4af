//! The checks of `quorate doctor`, which tell an operator whether this machine could join the
//! cluster of a URL: DNS, UDP both ways, the size of packets, the secret, versions and round trips.
//!
//! Invariant: it joins nothing and changes nothing. It only dials the URL's hosts, and is dialled
//! back. If a bucket is configured, it writes one test object there and deletes it.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdSet;
use quorate_base::time::timeouts;
use quorate_cluster::probe;
use quorate_data::command::Level;
use quorate_disk::object_store;
use quorate_net::gossip::resolve;
use quorate_net::transport::{
    self, Capabilities, Identity, LinkInfo, Parts, Peer, Socket, Transport,
};

use super::{Error, address};
use crate::node::config::Url;
use crate::node::lifetime::store::access_for;
use crate::node::{Config, random};

/// How long a seed may take to dial back and answer.
const PROBE_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT;
const MTU_DISCOVERY_WAIT: Duration = Duration::from_secs(1);
/// The longest round trip between voters that the defaults are tested with.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(200);

/// The prefix of the finding about this machine's address.
pub(crate) const OWN_ADDRESS: &str = "own address";

/// The outcome of a check, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The check passed.
    Good,
    /// The result needs an operator's attention.
    Doubtful,
    /// The check failed.
    Bad,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The outcome of the check.
    pub verdict: Verdict,
    /// A human-readable description, which never contains the secret.
    pub text: String,
}

const fn finding(verdict: Verdict, text: String) -> Finding {
    Finding { verdict, text }
}

/// Checks whether a node with this URL could work on this machine. Takes a few seconds.
///
/// # Errors
/// Fails if no port can be bound for the check.
pub async fn examine(url: &Url) -> Result<Vec<Finding>, Error> {
    Ok(examine_with(url, false).await?.0)
}

/// Like [`examine`]. If `verifies`, it also reads the whole copy in the fleet's store. It also
/// returns whether a node has accepted the secret, so that it can be asked for its verdict.
pub(crate) async fn examine_with(url: &Url, verifies: bool) -> Result<(Vec<Finding>, bool), Error> {
    let url = &url.clone().at(address::own_ip);
    let mut findings = Box::pin(check_store(url, verifies)).await?;
    let mut addresses = Vec::new();
    for (seed, resolved) in
        url.seeds.iter().zip(join_all(url.seeds.iter().map(|it| resolve(it, None))).await)
    {
        match resolved {
            Ok(resolved) if seed.parse::<SocketAddr>().is_ok() => addresses.extend(resolved),
            Ok(resolved) => {
                let list =
                    resolved.iter().map(|it| it.ip().to_string()).collect::<Vec<_>>().join(", ");
                findings.push(finding(Verdict::Good, format!("DNS: {seed} is {list}")));
                addresses.extend(resolved);
            }
            Err(why) => findings
                .push(finding(Verdict::Bad, format!("DNS: {seed} cannot be resolved: {why}"))),
        }
    }
    let first = match address::choose(&addresses) {
        Ok(first) => first,
        Err(why) => {
            findings.push(finding(Verdict::Bad, format!("{OWN_ADDRESS}: {why}")));
            return Ok((findings, false));
        }
    };
    let (transport, _incoming) = listen(url, first).await?;
    findings.push(finding(
        Verdict::Good,
        format!("{OWN_ADDRESS}: the next process here gets {}", transport.advertised()),
    ));
    let addresses: OrdSet<_> =
        addresses.into_iter().filter(|it| it.is_ipv4() == first.is_ipv4()).collect();
    let results = join_all(addresses.into_iter().map(|it| check_seed(&transport, it))).await;
    transport.close("checked").await;
    let formations: OrdSet<_> =
        results.iter().filter_map(|(_, formation)| formation.clone()).collect();
    let mut per_seed = results.iter().flat_map(|(per_seed, _)| per_seed);
    let has_node = per_seed.any(|it| it.verdict == Verdict::Good);
    findings.extend(results.into_iter().flat_map(|(per_seed, _)| per_seed));
    if formations.len() > 1 {
        findings.push(finding(
            Verdict::Bad,
            format!("the fleet is split: the seeds are in {} clusters", formations.len()),
        ));
    }
    Ok((findings, has_node))
}

/// Checks the access to the fleet's store, if it has one.
async fn check_store(url: &Url, verifies: bool) -> Result<Vec<Finding>, Error> {
    let Some(address) = store_of(url)? else { return Ok(Vec::new()) };
    let id = random()?.first_chunk().copied().map_or(0, u64::from_le_bytes);
    let examined = async {
        let remote = access_for(url).open(&address)?;
        let text = remote.examine(id, verifies).await?;
        Ok::<_, object_store::Error>((text, remote.refuse_stranger().await.err()))
    };
    let about_store = |verdict, text| finding(verdict, format!("store {address}: {text}"));
    Ok(match examined.await {
        Ok((text, refusal)) => {
            let good = about_store(Verdict::Good, format!("it honours conditional writes; {text}"));
            let doubt = refusal.map(|why| format!("a node here could not use it: {why}"));
            [good].into_iter().chain(doubt.map(|it| about_store(Verdict::Doubtful, it))).collect()
        }
        Err(error) => vec![about_store(Verdict::Bad, error.to_string())],
    })
}

fn store_of(url: &Url) -> Result<Option<String>, Error> {
    let store = url.store_or_variable().map_err(crate::node::StartError::Config)?;
    Ok(store.map(|it| it.to_string()))
}

/// Listens on the next process's port, so that the dial-back tests the same firewall rule.
async fn listen(url: &Url, first: SocketAddr) -> Result<(Transport, transport::Incoming), Error> {
    if let Some((socket, [_, advertise])) = address::bind_for_check(url)? {
        return guest_transport(url, socket, "doctor", Some(advertise)).await;
    }
    let (socket, listen) = address::bind(first)?;
    guest_transport(
        url,
        socket,
        "doctor",
        url.advertise.map(|ip| SocketAddr::new(ip, listen.port())),
    )
    .await
}

/// Starts a transport that uses the secret of `url` without being a cluster member.
pub(crate) async fn guest_transport(
    url: &Url,
    socket: UdpSocket,
    name: &str,
    advertise: Option<SocketAddr>,
) -> Result<(Transport, transport::Incoming), Error> {
    let mut config = Config::default();
    url.apply(&mut config);
    let rng_seed = random()?;
    let [a, b, c, d, e, f, g, h, ..] = random()?;
    let identity = Identity {
        cluster: config.cluster.id.clone(),
        node: NodeId::from_random(u64::from_le_bytes([a, b, c, d, e, f, g, h])),
        name: name.to_owned(),
        advertise,
        settings: config.cluster.settings(),
    };
    let credentials = config.credentials(rng_seed).map_err(crate::node::StartError::Config)?;
    let parts = Parts { socket: Socket::Real(socket), rng_seed };
    let started = Transport::start(config.transport, credentials, identity, parts).await?;
    let supported = Level::NEWEST.number();
    started.0.set_capabilities(Capabilities {
        supported,
        is_settled: false,
        ..Capabilities::initial(config.cluster.settings())
    });
    started.0.set_store(store_of(url)?);
    Ok(started)
}

/// Checks one seed. Also returns its formation, if it has one.
async fn check_seed(transport: &Transport, address: SocketAddr) -> (Vec<Finding>, Option<String>) {
    let seed_finding = |verdict, text: String| finding(verdict, format!("{address}: {text}"));
    let reached = match transport.reach(address).await.map_err(transport::Error::from) {
        Ok(Some(reached)) => reached,
        Ok(None) => {
            let text = "no node runs at this seed, which is this machine";
            return (vec![seed_finding(Verdict::Doubtful, text.to_owned())], None);
        }
        Err(transport::Error::Refused { reason, .. }) => {
            return (
                vec![seed_finding(Verdict::Bad, format!("it refuses this URL: {reason}"))],
                None,
            );
        }
        Err(_) => {
            let text = "no answer: no node runs there, a firewall drops UDP, or the path carries no packet of 1200 bytes";
            return (vec![seed_finding(Verdict::Bad, text.to_owned())], None);
        }
    };
    let peer = Peer { id: Some(reached.remote.id), address };
    let local = transport.advertised();
    let ask = || probe(transport, &peer, local, PROBE_TIMEOUT);
    let (mut report, ()) = tokio::join!(ask(), tokio::time::sleep(MTU_DISCOVERY_WAIT));
    if report.as_ref().is_some_and(|it| !it.has_called_back) {
        // The seed may have joined an earlier dial, to a process that has just left this address.
        report = ask().await.or(report);
    }
    let LinkInfo { remote, capabilities, round_trip, packet_max } =
        transport.reach(address).await.ok().flatten().unwrap_or(reached);
    let name = remote.name;
    let release = capabilities.release;
    let level = capabilities.level;
    let is_far = round_trip > ROUND_TRIP_MAX;
    let mut findings = vec![
        seed_finding(
            Verdict::Good,
            format!("node {name} takes the secret; quorate {release}, feature level {level}"),
        ),
        seed_finding(
            if is_far { Verdict::Doubtful } else { Verdict::Good },
            format!(
                "round trip {:.1} ms; packets of {packet_max} bytes arrive",
                round_trip.as_secs_f64() * 1e3
            ),
        ),
    ];
    let Some(report) = report else {
        findings.push(seed_finding(
            Verdict::Doubtful,
            "it does not dial back; release 0.2.0 cannot".to_owned(),
        ));
        return (findings, None);
    };
    findings.push(match report.has_called_back {
        true => seed_finding(Verdict::Good, format!("it reaches this machine at {local}")),
        false => seed_finding(Verdict::Bad, format!("it cannot reach this machine at {local}: a firewall drops UDP, or the address is translated (see the option advertise)")),
    });
    let (verdict, text) = match (report.formation, report.leader) {
        (Some(formation), Some((_, leader))) => {
            (Verdict::Good, format!("its cluster {formation} is led by node {}", leader.name))
        }
        (Some(formation), None) => (Verdict::Bad, format!("its cluster {formation} has no leader")),
        (None, _) if report.is_light => (Verdict::Bad, "it has no leader".into()),
        (None, _) => (Verdict::Doubtful, "it is in no cluster yet".to_owned()),
    };
    findings.push(seed_finding(verdict, text));
    (findings, report.formation.map(|formation| formation.to_string()))
}
