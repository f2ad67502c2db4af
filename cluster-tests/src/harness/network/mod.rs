//! A private test network: one namespace per node on a shared bridge, with directed partitions.
//!
//! The script `rig/network` builds it, and says what it needs. The test program runs in the
//! bridge's namespace, so it reaches every node despite partitions.

mod probes;
mod switch;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::OnceLock;

pub use self::probes::Probes;
pub use self::switch::{Link, Switch, Tally};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::rng::Rng;

const SCRIPT: &str = include_str!("../../../rig/network");
/// The variable that the script sets inside the namespaces.
const INSIDE_ENV: &str = "QUORATE_TEST_NETWORK";
/// Last octet of the bridge's address. A node's last octet is its slot.
const BRIDGE_OCTET: u8 = 254;

/// A directed pair of slots, from the first to the second, whose packets are dropped.
pub type Cut = (usize, usize);

/// The result of [`enter`].
#[derive(Debug)]
pub enum EnterResult {
    /// This process is inside the namespaces and should continue.
    Inside(Network),
    /// A child process ran inside and exited with this code.
    Exited(ExitCode),
    /// Namespaces are unavailable, for this reason.
    Unsupported(String),
}

/// Returns `true` in the process that [`enter`] has started inside the namespaces.
#[must_use]
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE_ENV).is_some()
}

/// Re-executes this program in private namespaces, unless it is already inside them.
///
/// # Errors
/// When namespaces work but the bridge cannot be set up.
pub fn enter() -> Outcome<EnterResult> {
    if !cfg!(target_os = "linux") {
        return Ok(EnterResult::Unsupported("network namespaces need Linux".to_owned()));
    }
    if is_inside() {
        return Network::new().map(EnterResult::Inside);
    }
    let check = script(["check"]).output()?;
    if !check.status.success() {
        let reason = String::from_utf8_lossy(&check.stdout).trim().replace('\n', "; ");
        return Ok(EnterResult::Unsupported(reason));
    }
    let mut child = script(["enter"]);
    child.arg(std::env::current_exe()?).args(std::env::args_os().skip(1));
    let code = child.status()?.code().and_then(|code| u8::try_from(code).ok());
    Ok(EnterResult::Exited(ExitCode::from(code.unwrap_or(1))))
}

/// The bridge, and the namespaces that were added to it.
#[derive(Debug)]
pub struct Network {
    slots: BTreeSet<usize>,
    probes: Probes,
    switch: OnceLock<Switch>,
}

impl Network {
    fn new() -> Outcome<Self> {
        call(["bridge"])?;
        let (slots, probes, switch) = Default::default();
        Ok(Self { slots, probes, switch })
    }

    /// Creates the namespace of `slot` if needed, and returns its address.
    ///
    /// # Errors
    /// When the namespace or its devices cannot be created.
    pub fn add(&mut self, slot: usize) -> Outcome<IpAddr> {
        let address = address(slot);
        if self.slots.insert(slot) {
            call(["add", &slot.to_string()])?;
            self.probes.add(slot)?;
            if let Some(switch) = self.switch.get() {
                plug(switch, slot)?;
            }
        }
        Ok(address)
    }

    /// Returns a command that runs `program` in the namespace of `slot`.
    #[must_use]
    pub fn command(slot: usize, program: &std::path::Path) -> Command {
        let mut command = script(["run", &slot.to_string()]);
        command.arg(program);
        command
    }

    /// Drops the packets of exactly these pairs from now on. An empty set heals the network.
    ///
    /// # Errors
    /// When `nft` fails.
    pub fn cut(&self, cuts: &BTreeSet<Cut>) -> Outcome {
        if let Some(switch) = self.switch.get() {
            switch.cut(cuts);
        }
        let pairs: Vec<String> = cuts.iter().map(|(from, to)| format!("{from}:{to}")).collect();
        call(std::iter::once("cut").chain(pairs.iter().map(String::as_str))).map(drop)
    }

    /// Returns the cuts that nftables currently reports.
    ///
    /// # Errors
    /// When `nft` fails.
    pub fn cuts(&self) -> Outcome<BTreeSet<Cut>> {
        call(["cuts"])?.lines().map(parse_pair).collect()
    }

    /// Returns the connectivity probes.
    #[must_use]
    pub const fn probes(&self) -> &Probes {
        &self.probes
    }

    /// Returns every directed pair of nodes.
    #[must_use]
    pub fn pairs(&self) -> BTreeSet<Cut> {
        every_pair(&self.slots)
    }

    /// Returns the switch, creating it on first use. See [`Network::use_switch`] to enable it.
    ///
    /// # Errors
    /// When TUN devices are unavailable.
    pub fn switch(&self, rng: &mut Rng) -> Outcome<&Switch> {
        if self.switch.get().is_none() {
            let switch = Switch::new(rng.fork())?;
            for slot in &self.slots {
                plug(&switch, *slot)?;
            }
            switch.cut(&self.cuts()?);
            // If another caller won the race, its switch is equivalent.
            drop(self.switch.set(switch));
        }
        self.switch.get().ok_or_else(|| Failure::new("no switch"))
    }

    /// Routes node-to-node traffic through the switch or the bridge. Clients always use the bridge.
    ///
    /// # Errors
    /// When `ip route` fails.
    pub fn use_switch(&self, is_on: bool) -> Outcome {
        let device = switch::DEVICE;
        for slot in &self.slots {
            let mut lines = format!("route flush dev {device}\n");
            for other in self.slots.iter().filter(|other| is_on && *other != slot) {
                let (source, target) = (address(*slot), address(*other));
                lines += &format!("route add {target}/32 dev {device} src {source}\n");
            }
            call([
                "run",
                &slot.to_string(),
                "sh",
                "-c",
                r#"printf %s "$0" | ip -batch -"#,
                &lines,
            ])?;
        }
        Ok(())
    }

    /// Starts counting the traffic between each pair of nodes.
    ///
    /// # Errors
    /// When `nft` fails.
    pub fn count_traffic(&self) -> Outcome {
        call(["count"]).map(drop)
    }

    /// Returns the IP bytes sent per pair since [`Network::count_traffic`]. Packets that the kernel
    /// coalesces count with one header.
    ///
    /// # Errors
    /// When `nft` fails.
    pub fn traffic(&self) -> Outcome<BTreeMap<Cut, u64>> {
        let mut counted: BTreeMap<Cut, u64> = self.pairs().iter().map(|pair| (*pair, 0)).collect();
        for line in call(["traffic"])?.lines() {
            let (pair, bytes) = parse_traffic(line)?;
            counted.insert(pair, bytes);
        }
        Ok(counted)
    }
}

/// Creates the switch's device in the namespace of `slot`.
fn plug(switch: &Switch, slot: usize) -> Outcome {
    switch.plug(slot, &namespace_path(slot))?;
    call(["run", &slot.to_string(), "ip", "link", "set", switch::DEVICE, "up"]).map(drop)
}

fn namespace_path(slot: usize) -> PathBuf {
    format!("/run/netns/n{slot}").into()
}

/// Reads `FROM:TO`.
fn parse_pair(text: &str) -> Outcome<Cut> {
    let slots = |(from, to): (&str, &str)| Some((from.parse().ok()?, to.parse().ok()?));
    text.split_once(':').and_then(slots).ok_or_else(|| Failure::new(format!("no pair: {text}")))
}

/// Reads `FROM:TO BYTES`.
fn parse_traffic(line: &str) -> Outcome<(Cut, u64)> {
    let (pair, bytes) = line.split_once(' ').unwrap_or_default();
    let bytes = bytes.parse().map_err(|error| Failure::new(format!("{line}: {error}")))?;
    Ok((parse_pair(pair)?, bytes))
}

fn every_pair(slots: &BTreeSet<usize>) -> BTreeSet<Cut> {
    let all: Vec<usize> = slots.iter().copied().collect();
    all.iter().flat_map(|node| block_outbound(*node, &all)).collect()
}

fn address(slot: usize) -> IpAddr {
    Ipv4Addr::new(10, 77, 0, u8::try_from(slot).unwrap_or(BRIDGE_OCTET)).into()
}

/// The inverse of [`address`].
fn slot_of(address: Ipv4Addr) -> Option<usize> {
    match address.octets() {
        [10, 77, 0, slot] if slot != BRIDGE_OCTET => Some(slot.into()),
        _ => None,
    }
}

/// Returns the command that runs the script with these words.
fn script<'a>(words: impl IntoIterator<Item = &'a str>) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", SCRIPT, "network"]).args(words);
    command
}

/// Runs the script, and returns what it has printed.
fn call<'a>(words: impl IntoIterator<Item = &'a str>) -> Outcome<String> {
    let words: Vec<&str> = words.into_iter().collect();
    let output = script(words.iter().copied()).output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(Failure::new(format!("network {}: {}", words.join(" "), text.trim())))
}

/// Returns the cuts that separate `node` from `others` in both directions.
#[must_use]
pub fn isolate(node: usize, others: &[usize]) -> BTreeSet<Cut> {
    let mut cuts = block_inbound(node, others);
    cuts.extend(block_outbound(node, others));
    cuts
}

/// Returns the cuts that drop all packets to `node`.
#[must_use]
pub fn block_inbound(node: usize, others: &[usize]) -> BTreeSet<Cut> {
    others.iter().filter(|other| **other != node).map(|other| (*other, node)).collect()
}

/// Returns the cuts that drop all packets from `node`.
#[must_use]
pub fn block_outbound(node: usize, others: &[usize]) -> BTreeSet<Cut> {
    others.iter().filter(|other| **other != node).map(|other| (node, *other)).collect()
}

/// Returns the cuts that separate `left` from `right` in both directions.
#[must_use]
pub fn halves(left: &[usize], right: &[usize]) -> BTreeSet<Cut> {
    left.iter().flat_map(|node| isolate(*node, right)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_and_their_bytes_are_read() {
        assert_eq!(parse_traffic("1:12 450"), Ok(((1, 12), 450)));
        assert!(["1:12", "1 450", "1:x 450"].iter().all(|line| parse_traffic(line).is_err()));
        assert_eq!(every_pair(&BTreeSet::from([1, 2])), BTreeSet::from([(1, 2), (2, 1)]));
    }

    #[test]
    fn the_bridge_and_other_networks_have_no_slot() {
        assert_eq!(slot_of([10, 77, 0, 254].into()), None);
        assert_eq!(slot_of([10, 78, 0, 1].into()), None);
    }

    #[test]
    fn cuts_are_directed_pairs() {
        assert_eq!(block_inbound(1, &[1, 2]), BTreeSet::from([(2, 1)]));
        assert_eq!(block_outbound(1, &[1, 2]), BTreeSet::from([(1, 2)]));
        assert_eq!(isolate(3, &[1, 2, 3]), BTreeSet::from([(1, 3), (3, 1), (2, 3), (3, 2)]));
        let split = halves(&[1, 2], &[3]);
        assert_eq!(split, isolate(3, &[1, 2]));
        assert!(!halves(&[1, 2], &[3, 4]).contains(&(1, 2)));
    }
}
