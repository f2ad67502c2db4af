//! Detects which fault injection tools work on this machine.
//!
//! An ability counts only if a probe succeeded in the namespaces in which the test runs.

use std::collections::BTreeMap;
use std::fmt;
use std::process::{Command, Stdio};

use super::Family;

/// A privilege or tool that some machines lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ability {
    /// Root on the host, not only in a user namespace.
    Root,
    /// Network namespaces with a bridge that can drop traffic; see [`crate::harness::network`].
    Network,
    /// TUN devices.
    Tun,
    /// Mounting a file through a loop device.
    Loop,
    /// `libfaketime`, which shifts a process's wall clock.
    Faketime,
    /// Attaching `probe_strace` to a running process.
    Strace,
}

impl Ability {
    const ALL: [Self; 6] =
        [Self::Root, Self::Network, Self::Tun, Self::Loop, Self::Faketime, Self::Strace];
}

impl fmt::Display for Ability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Root => "root",
            Self::Network => "namespaces and nft",
            Self::Tun => "TUN devices",
            Self::Loop => "loop mounts",
            Self::Faketime => "libfaketime",
            Self::Strace => "strace",
        })
    }
}

/// The probe result for each ability: its location, or why it is missing.
#[derive(Debug, Clone, Default)]
pub struct Abilities {
    results: BTreeMap<Ability, Result<String, String>>,
}

impl Abilities {
    /// Probes all abilities. `network` is the error from [`crate::harness::network::enter`], if
    /// any.
    #[must_use]
    pub fn probe(network: Option<&str>) -> Self {
        let mut results = BTreeMap::new();
        for ability in Ability::ALL {
            let result = match ability {
                Ability::Root => probe_root(),
                Ability::Network => {
                    network.map_or_else(|| Ok("here".into()), |reason| Err(reason.into()))
                }
                Ability::Tun => probe_tun(),
                Ability::Loop => probe_loop_mount(),
                Ability::Faketime => faketime(),
                Ability::Strace => probe_strace(),
            };
            results.insert(ability, result);
        }
        Self { results }
    }

    /// Returns the location of `ability`.
    ///
    /// # Errors
    /// Returns the reason if the ability is missing.
    pub fn get(&self, ability: Ability) -> Result<&str, &str> {
        match self.results.get(&ability) {
            Some(Ok(location)) => Ok(location),
            Some(Err(reason)) => Err(reason),
            None => Err("not tried"),
        }
    }

    /// Returns why `family` cannot run on this machine, or `None` if it can.
    #[must_use]
    pub fn missing(&self, family: Family) -> Option<String> {
        let missing = family.needs().iter().filter_map(|ability| {
            self.get(*ability).err().map(|reason| format!("needs {ability}: {reason}"))
        });
        let reasons: Vec<String> = missing.collect();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }
}

impl fmt::Display for Abilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (ability, result)) in self.results.iter().enumerate() {
            let comma = if index == 0 { "" } else { "; " };
            match result {
                Ok(location) => write!(f, "{comma}{ability}: {location}")?,
                Err(reason) => write!(f, "{comma}{ability}: missing ({reason})")?,
            }
        }
        Ok(())
    }
}

/// Runs a shell command. Returns its stdout on success and its stderr on failure.
fn run_shell(line: &str) -> Result<String, String> {
    let output = Command::new("sh").args(["-c", line]).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("sh: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().replace('\n', "; ");
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn probe_root() -> Result<String, String> {
    let map = std::fs::read_to_string("/proc/self/uid_map").map_err(|error| error.to_string())?;
    let fields: Vec<&str> = map.split_whitespace().collect();
    let uid = run_shell("id -u")?;
    match (uid.as_str(), fields.as_slice()) {
        ("0", ["0", "0", "4294967295"]) => Ok("here".into()),
        ("0", _) => Err("root in a user namespace only".into()),
        _ => Err(format!("user {uid}")),
    }
}

fn probe_tun() -> Result<String, String> {
    // Delete the device at once so that nothing is left behind.
    run_shell("ip tuntap add dev probe0 mode tun && ip link del probe0").map(|_| "here".into())
}

/// Mounts and unmounts a small image.
fn probe_loop_mount() -> Result<String, String> {
    run_shell(
        "set -e; folder=$(mktemp -d); trap 'umount $folder/mnt 2>/dev/null; rm -rf $folder' EXIT; \
         truncate -s 4M $folder/img; mkfs.ext4 -q $folder/img; mkdir $folder/mnt; \
         mount -o loop $folder/img $folder/mnt",
    )
    .map(|_| "here".into())
}

/// Returns the path of a working `libfaketime`.
///
/// # Errors
/// Fails if the library is not installed or does not shift the clock.
pub fn faketime() -> Result<String, String> {
    let path = run_shell(
        "set -- /usr/lib/*/faketime/libfaketimeMT.so.1 /usr/lib/faketime/libfaketimeMT.so.1 \
         /usr/local/lib/faketime/libfaketimeMT.so.1; \
         for file; do if [ -e \"$file\" ]; then echo \"$file\"; exit 0; fi; done; \
         echo 'libfaketimeMT.so.1 is not installed' >&2; exit 1",
    )?;
    let year = run_shell(&format!("LD_PRELOAD={path} FAKETIME='@2001-02-03 04:05:06' date +%Y"))?;
    if year == "2001" { Ok(path) } else { Err(format!("{path} does not shift the clock")) }
}

fn probe_strace() -> Result<String, String> {
    run_shell(
        "command -v strace >/dev/null || { echo 'strace is not installed' >&2; exit 1; }; \
         sleep 5 & child=$!; timeout 3 strace -qq -o /dev/null -p $child -e trace=fdatasync \
         -e inject=fdatasync:error=EIO >/dev/null 2>/tmp/strace.$$ & tracer=$!; \
         for i in 1 2 3 4 5 6 7 8 9 10; do \
         if grep -q \"^TracerPid:[[:space:]]*[1-9]\" /proc/$child/status; then \
         kill $child $tracer; rm -f /tmp/strace.$$; exit 0; fi; sleep 0.1; done; \
         cat /tmp/strace.$$ >&2; rm -f /tmp/strace.$$; kill $child; \
         echo 'strace does not attach' >&2; exit 1",
    )
    .map(|_| "here".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_ability_is_reported_with_its_reason() {
        let mut abilities = Abilities::default();
        abilities.results.insert(Ability::Network, Ok("here".into()));
        abilities.results.insert(Ability::Tun, Err("no /dev/net/tun".into()));
        assert_eq!(abilities.missing(Family::Halves), None);
        assert_eq!(
            abilities.missing(Family::Packets).as_deref(),
            Some("needs TUN devices: no /dev/net/tun")
        );
        assert_eq!(
            abilities.missing(Family::Clock).as_deref(),
            Some("needs libfaketime: not tried")
        );
    }
}
