//! Verifies with plain UDP packets that the test network's cuts and link faults take effect.
//!
//! No node is started. Bounds are wide, no check depends on timing, and skipped checks are
//! reported.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a test program of its own")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::UdpSocket;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use cluster_tests::harness::failure::{Failure, Outcome};
use cluster_tests::harness::network::{self, Cut, EnterResult, Link, Network};
use cluster_tests::harness::rng::Rng;
use cluster_tests::jepsen::nemesis::{Abilities, Ability};
use tokio::time::{Instant, sleep};

#[tokio::main]
async fn main() -> ExitCode {
    let mut network = match network::enter() {
        Ok(EnterResult::Inside(network)) => network,
        Ok(EnterResult::Exited(code)) => return code,
        Ok(EnterResult::Unsupported(reason)) => {
            println!("left out: cuts and bad links, because {reason}");
            return ExitCode::SUCCESS;
        }
        Err(failure) => {
            eprintln!("network: {failure}");
            return ExitCode::FAILURE;
        }
    };
    match tests(&mut network).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("network: {failure}");
            ExitCode::FAILURE
        }
    }
}

async fn tests(network: &mut Network) -> Outcome {
    for slot in 1..=3 {
        network.add(slot)?;
    }
    check_cuts(network).await?;
    println!("cuts: as told on the bridge");
    if let Err(reason) = Abilities::probe(None).get(Ability::Tun) {
        println!("left out: bad links, because TUN devices are missing: {reason}");
        return Ok(());
    }
    network.switch(&mut Rng::new(Some(3)))?;
    network.use_switch(true)?;
    check_cuts(network).await?;
    println!("cuts: as told on the switch");
    check_link_faults(network).await?;
    network.use_switch(false)?;
    check_cuts(network).await
}

fn require(condition: bool, text: impl Into<String>) -> Outcome {
    if condition { Ok(()) } else { Err(Failure::new(text)) }
}

/// Checks that each cut blocks only its own direction and can be removed.
async fn check_cuts(network: &Network) -> Outcome {
    let all = network.pairs();
    for cuts in [BTreeSet::from([(1, 2), (3, 1)]), network::isolate(2, &[1, 3]), BTreeSet::new()] {
        network.cut(&cuts)?;
        require(network.cuts()? == cuts, format!("{cuts:?} are not listed"))?;
        let passed = network.probes().reachable(&cuts).await;
        let expected: BTreeSet<Cut> = all.difference(&cuts).copied().collect();
        require(passed == expected, format!("with {cuts:?} cut, packets arrive on {passed:?}"))?;
    }
    Ok(())
}

/// A pair of sockets that measures one direction of a link.
struct LinkProbe {
    from: UdpSocket,
    to: UdpSocket,
}

impl LinkProbe {
    fn new(from: Option<usize>, to: usize) -> Outcome<Self> {
        let bind = || {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        };
        let inside = |slot: usize| tap::within(Path::new(&format!("/run/netns/n{slot}")), bind);
        let (from, to_socket) = (from.map_or_else(bind, inside)?, inside(to)?);
        from.connect((format!("10.77.0.{to}"), to_socket.local_addr()?.port()))?;
        Ok(Self { from, to: to_socket })
    }

    /// Sends 1,000 packets. Returns their numbers in arrival order, with `None` for corrupted ones.
    async fn measure(&self, length: usize) -> Vec<Option<u64>> {
        let mut arrived = Vec::new();
        for batch in 0..50_u64 {
            for number in 20 * batch..20 * (batch + 1) {
                // A full device queue drops the packet, which shows in the count.
                drop(self.from.send(&packet(number, length)));
            }
            self.receive(&mut arrived, length, Duration::from_millis(4)).await;
        }
        // Drain until no packet has arrived for a while.
        while self.receive(&mut arrived, length, Duration::from_millis(250)).await > 0 {}
        arrived
    }

    async fn receive(
        &self,
        arrived: &mut Vec<Option<u64>>,
        length: usize,
        time: Duration,
    ) -> usize {
        let before = arrived.len();
        let until = Instant::now() + time;
        let mut buffer = [0; 2048];
        while Instant::now() < until {
            while let Ok(count) = self.to.recv(&mut buffer) {
                let got = buffer.get(..count).unwrap_or_default();
                let number = got.get(..8).and_then(|head| head.try_into().ok());
                let number = number.map_or(u64::MAX, u64::from_be_bytes);
                arrived.push((got == packet(number, length)).then_some(number));
            }
            sleep(Duration::from_millis(2)).await;
        }
        arrived.len() - before
    }
}

fn packet(number: u64, length: usize) -> Vec<u8> {
    let mut packet = number.to_be_bytes().to_vec();
    packet.resize(length, b'q');
    packet
}

/// Checks that faults occur at the configured rate, in one direction, and never affect clients.
async fn check_link_faults(network: &Network) -> Outcome {
    let switch = network.switch(&mut Rng::new(Some(3)))?;
    let forward = LinkProbe::new(Some(1), 2)?;
    let back = LinkProbe::new(Some(2), 1)?;
    let client = LinkProbe::new(None, 2)?;
    let set = |link: Link| switch.set(BTreeMap::from([((1, 2), link)]));
    let is_complete = |arrived: &[Option<u64>]| (960..=1000).contains(&arrived.len());

    set(Link::default());
    let arrived = forward.measure(100).await;
    require(is_complete(&arrived), format!("a good link passes {}", arrived.len()))?;

    set(Link { loss: 250, ..Link::default() });
    let count = forward.measure(100).await.len();
    require((600..900).contains(&count), format!("with a loss of 25 % {count} arrive"))?;
    for (name, other) in [("the other way", &back), ("a client", &client)] {
        let arrived = other.measure(100).await;
        require(is_complete(&arrived), format!("{name}: {} arrive", arrived.len()))?;
    }

    set(Link { duplicate: 250, ..Link::default() });
    let count = forward.measure(100).await.len();
    require((1100..1400).contains(&count), format!("with 25 % twice {count} arrive"))?;

    set(Link { corrupt: 250, ..Link::default() });
    let arrived = forward.measure(100).await;
    let changed = arrived.iter().filter(|number| number.is_none()).count();
    let text = format!("with 25 % corrupt {changed} of {} are", arrived.len());
    require(is_complete(&arrived) && (150..350).contains(&changed), text)?;

    for link in [
        Link { reorder: 250, ..Link::default() },
        Link {
            delay: Duration::from_millis(50),
            jitter: Duration::from_millis(30),
            ..Link::default()
        },
    ] {
        set(link);
        let arrived = forward.measure(100).await;
        let overtaken = arrived.windows(2).filter(|pair| pair.first() > pair.last()).count();
        let text = format!("{link:?}: {overtaken} of {} overtaken", arrived.len());
        require(is_complete(&arrived) && overtaken > 20, text)?;
    }

    set(Link { mtu: Some(600), ..Link::default() });
    let (short, long) = (forward.measure(500).await, forward.measure(700).await);
    require(
        is_complete(&short) && long.is_empty(),
        format!("hole: {} and {}", short.len(), long.len()),
    )?;

    set(Link { rate: Some(20_000), ..Link::default() });
    let count = forward.measure(1000).await.len();
    require((5..500).contains(&count), format!("a slow link passes {count}"))?;
    switch.set(BTreeMap::new());
    println!("links: {:?}", switch.tally());
    Ok(())
}
