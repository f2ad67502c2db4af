//! A private test network: one namespace per node on a shared bridge, with directed partitions.
//!
//! The test program runs in the bridge's namespace, so it reaches every node despite partitions.
//! The kernel removes the network, mount and PID namespaces when the program exits, and the host's
//! network is untouched. Needs root or unprivileged user namespaces.

mod probes;
mod switch;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::OnceLock;

pub use self::probes::Probes;
pub use self::switch::{Link, Switch, Tally};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::rng::Rng;

/// Environment variable that marks the process re-executed inside the namespaces.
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

/// Re-executes this program in private namespaces, unless it is already inside them.
///
/// # Errors
/// When namespaces work but the bridge cannot be set up.
pub fn enter() -> Outcome<EnterResult> {
    if !cfg!(target_os = "linux") {
        return Ok(EnterResult::Unsupported("network namespaces need Linux".to_owned()));
    }
    if std::env::var_os(INSIDE_ENV).is_some() {
        return Network::new().map(EnterResult::Inside);
    }
    // Try as root first, then with an unprivileged user namespace.
    let mut reasons = Vec::new();
    for user in [&[][..], &["--user", "--map-root-user"]] {
        let mut flags = vec!["--net", "--mount", "--pid", "--fork", "--kill-child"];
        flags.extend(user);
        let probe = "mount -t tmpfs none /run && mkdir /run/netns && ip link add br0 type bridge \
             && ip netns add n1 && nft add table bridge probe";
        let result = Command::new("unshare").args(&flags).args(["sh", "-c", probe]).output();
        match result {
            Err(error) => reasons.push(format!("unshare: {error}")),
            Ok(output) if !output.status.success() => {
                let text = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
                reasons.push(format!("`unshare {}` says: {text}", flags.join(" ")));
            }
            Ok(_) => {
                let mut child = Command::new("unshare");
                child.args(&flags).arg(std::env::current_exe()?).args(std::env::args_os().skip(1));
                let code = child.env(INSIDE_ENV, "1").status()?.code();
                let code = code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
                return Ok(EnterResult::Exited(ExitCode::from(code)));
            }
        }
    }
    Ok(EnterResult::Unsupported(reasons.join(", and ")))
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
        // /proc must show this namespace's PIDs, and unmounts must propagate to the nodes.
        shell("mount -t proc proc /proc && mount --make-rshared /")?;
        shell("mount -t tmpfs none /run && mkdir /run/netns")?;
        shell("ip link set lo up")?;
        shell("ip link add br0 type bridge forward_delay 0 stp_state 0 && ip link set br0 up")?;
        shell(&format!("ip addr add {}/24 dev br0", address(BRIDGE_OCTET.into())))?;
        nft("table bridge test {\nset cut { type ipv4_addr . ipv4_addr; }\nchain cuts {\n\
             type filter hook forward priority 0; policy accept;\n\
             ip saddr . ip daddr @cut drop\n}\n}\n")?;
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
            shell(&format!(
                "ip netns add n{slot} && ip link add p{slot} type veth peer name eth0 netns n{slot} \
                 && ip link set p{slot} master br0 up && ip -n n{slot} addr add {address}/24 dev eth0 \
                 && ip -n n{slot} link set eth0 up && ip -n n{slot} link set lo up"
            ))?;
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
        // `ip netns exec` execs the program, so signals reach it directly.
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &format!("n{slot}")]).arg(program);
        command
    }

    /// Drops the packets of exactly these pairs from now on. An empty set heals the network.
    ///
    /// # Errors
    /// When `nft` fails.
    pub fn cut(&self, cuts: &BTreeSet<Cut>) -> Outcome {
        let mut rules = "flush set bridge test cut\n".to_owned();
        if !cuts.is_empty() {
            let pair = |(from, to): &Cut| format!("{} . {}", address(*from), address(*to));
            let pairs: Vec<String> = cuts.iter().map(pair).collect();
            rules += &format!("add element bridge test cut {{ {} }}\n", pairs.join(", "));
        }
        if let Some(switch) = self.switch.get() {
            switch.cut(cuts);
        }
        nft(&rules)
    }

    /// Returns the cuts that nftables currently reports.
    ///
    /// # Errors
    /// When `nft` fails.
    pub fn cuts(&self) -> Outcome<BTreeSet<Cut>> {
        let output =
            Command::new("nft").args(["-j", "list", "set", "bridge", "test", "cut"]).output()?;
        check_exit("nft list set", &output)?;
        parse_cuts(&String::from_utf8_lossy(&output.stdout))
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
            let mut command = Command::new("ip");
            command.args(["-n", &format!("n{slot}"), "-batch", "-"]);
            run_with_input(command, &lines)?;
        }
        Ok(())
    }
}

/// Creates the switch's device in the namespace of `slot`.
fn plug(switch: &Switch, slot: usize) -> Outcome {
    switch.plug(slot, &namespace_path(slot))?;
    shell(&format!("ip -n n{slot} link set {} up", switch::DEVICE))
}

fn namespace_path(slot: usize) -> PathBuf {
    format!("/run/netns/n{slot}").into()
}

impl Network {
    /// Starts counting the traffic between each pair of nodes.
    ///
    /// # Errors
    /// When `nft` fails.
    pub fn count_traffic(&self) -> Outcome {
        let mut counters = String::new();
        let mut rules = String::new();
        for (from, to) in every_pair(&self.slots) {
            let (source, target) = (address(from), address(to));
            counters += &format!("counter c{from}_{to} {{ }}\n");
            rules += &format!("ip saddr {source} ip daddr {target} counter name c{from}_{to}\n");
        }
        let chain = "chain pairs {\ntype filter hook forward priority 1; policy accept;\n";
        nft(&format!("table bridge traffic {{\n{counters}{chain}{rules}}}\n}}\n"))
    }

    /// Returns the IP bytes sent per pair since [`Network::count_traffic`]. Packets that the kernel
    /// coalesces count with one header.
    ///
    /// # Errors
    /// When `nft` fails.
    pub fn traffic(&self) -> Outcome<BTreeMap<Cut, u64>> {
        let line = ["-j", "list", "counters", "table", "bridge", "traffic"];
        let output = Command::new("nft").args(line).output()?;
        check_exit("nft list counters", &output)?;
        parse_counters(&String::from_utf8_lossy(&output.stdout))
    }
}

/// Reads nft's list of counters.
fn parse_counters(text: &str) -> Outcome<BTreeMap<Cut, u64>> {
    let list: serde_json::Value = serde_json::from_str(text)
        .map_err(|error| Failure::new(format!("nft list counters: {error}")))?;
    let items = list.pointer("/nftables").and_then(serde_json::Value::as_array);
    let mut counted = BTreeMap::new();
    for counter in items.into_iter().flatten().filter_map(|item| item.get("counter")) {
        let name = counter.pointer("/name").and_then(serde_json::Value::as_str);
        let pair = name.and_then(|name| name.strip_prefix('c')?.split_once('_'));
        let bytes = counter.pointer("/bytes").and_then(serde_json::Value::as_u64);
        if let (Some((from, to)), Some(bytes)) = (pair, bytes)
            && let (Ok(from), Ok(to)) = (from.parse(), to.parse())
        {
            counted.insert((from, to), bytes);
        }
    }
    Ok(counted)
}

/// Parses nft's JSON listing of the cut set.
fn parse_cuts(text: &str) -> Outcome<BTreeSet<Cut>> {
    let list: serde_json::Value = serde_json::from_str(text)
        .map_err(|error| Failure::new(format!("nft list set: {error}")))?;
    let items = list.pointer("/nftables").and_then(serde_json::Value::as_array);
    let items = items.ok_or_else(|| Failure::new(format!("nft list set: {text}")))?;
    let elements = items.iter().filter_map(|item| item.pointer("/set/elem")?.as_array()).flatten();
    let slot = |value: &serde_json::Value| slot_of(value.as_str()?.parse().ok()?);
    let pair =
        |element: &serde_json::Value| match element.pointer("/concat")?.as_array()?.as_slice() {
            [from, to] => Some((slot(from)?, slot(to)?)),
            _ => None,
        };
    let read = |element| pair(element).ok_or_else(|| Failure::new(format!("no pair: {element}")));
    elements.map(read).collect()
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

fn shell(line: &str) -> Outcome {
    let output = Command::new("sh").args(["-c", line]).stdin(Stdio::null()).output()?;
    check_exit(line, &output)
}

fn nft(rules: &str) -> Outcome {
    let mut command = Command::new("nft");
    command.args(["-f", "-"]);
    run_with_input(command, rules)
}

/// Runs `command` with `text` as its input.
fn run_with_input(mut command: Command, text: &str) -> Outcome {
    use std::io::Write;
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(text.as_bytes())?;
    }
    check_exit(text, &child.wait_with_output()?)
}

fn check_exit(label: &str, output: &std::process::Output) -> Outcome {
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(Failure::new(format!("{label}: {}", text.trim())))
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
    fn counters_are_read_by_their_pairs() {
        let text = r#"{"nftables": [{"metainfo": {"version": "1"}},
            {"counter": {"family": "bridge", "name": "c1_12", "packets": 3, "bytes": 450}},
            {"counter": {"family": "bridge", "name": "other", "packets": 3, "bytes": 1}}]}"#;
        assert_eq!(parse_counters(text), Ok(BTreeMap::from([((1, 12), 450)])));
        assert!(parse_counters("no").is_err());
        let pairs = every_pair(&BTreeSet::from([1, 2]));
        assert_eq!(pairs, BTreeSet::from([(1, 2), (2, 1)]));
    }

    #[test]
    fn cuts_are_read_from_the_list() {
        let text = r#"{"nftables": [{"metainfo": {}}, {"set": {"family": "bridge", "name": "cut",
            "elem": [{"concat": ["10.77.0.1", "10.77.0.3"]}, {"concat": ["10.77.0.3", "10.77.0.1"]}]}}]}"#;
        assert_eq!(parse_cuts(text), Ok(BTreeSet::from([(1, 3), (3, 1)])));
        assert_eq!(parse_cuts(r#"{"nftables": [{"set": {"name": "cut"}}]}"#), Ok(BTreeSet::new()));
        assert!(parse_cuts(r#"{"nftables": [{"set": {"elem": ["10.77.0.1"]}}]}"#).is_err());
        assert!(parse_cuts("no").is_err());
        assert_eq!(
            (slot_of([10, 77, 0, 254].into()), slot_of([10, 78, 0, 1].into())),
            (None, None)
        );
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
