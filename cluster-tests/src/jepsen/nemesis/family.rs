//! The fault families, their names and the abilities that they need.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::Ability;
use crate::harness::failure::Failure;

/// One family of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// No faults, as a baseline.
    None,
    /// The leader is cut off from all other nodes.
    IsolatedLeader,
    /// A random split into two halves.
    Halves,
    /// A third of the nodes is cut off from the rest.
    MinorityThird,
    /// Every node reaches a different majority.
    MajoritiesRing,
    /// Two sides, with one node that reaches both.
    Bridge,
    /// Links that drop traffic in one direction only.
    OneWay,
    /// A partition that is rapidly installed and healed.
    Flapping,
    /// Loss, delay, duplication, corruption, reordering, an MTU hole, a slow link.
    Packets,
    /// Processes stopped and continued.
    Pause,
    /// Processes killed and started again.
    Kill,
    /// Wall clocks that jump, oscillate or run at the wrong rate.
    Clock,
    /// A power cut, which loses unsynced data.
    PowerCut,
    /// No space left on a node's disk.
    FullDisk,
    /// Syncs that fail.
    SyncError,
    /// Nodes that join and leave.
    Membership,
    /// Faults of all families, one after another and together.
    Mixed,
    /// Like `Mixed`, but no process is terminated, so that long-term resource growth shows.
    MixedAlive,
}

impl Family {
    /// All but [`Family::None`] and [`Family::MixedAlive`].
    pub const ALL: [Self; 16] = [
        Self::IsolatedLeader,
        Self::Halves,
        Self::MinorityThird,
        Self::MajoritiesRing,
        Self::Bridge,
        Self::OneWay,
        Self::Flapping,
        Self::Packets,
        Self::Pause,
        Self::Kill,
        Self::Clock,
        Self::PowerCut,
        Self::FullDisk,
        Self::SyncError,
        Self::Membership,
        Self::Mixed,
    ];

    /// Returns the name used on the command line and in histories.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::IsolatedLeader => "isolated-leader",
            Self::Halves => "halves",
            Self::MinorityThird => "minority-third",
            Self::MajoritiesRing => "majorities-ring",
            Self::Bridge => "bridge",
            Self::OneWay => "one-way",
            Self::Flapping => "flapping",
            Self::Packets => "packets",
            Self::Pause => "pause",
            Self::Kill => "kill",
            Self::Clock => "clock",
            Self::PowerCut => "power-cut",
            Self::FullDisk => "full-disk",
            Self::SyncError => "sync-error",
            Self::Membership => "membership",
            Self::Mixed => "mixed",
            Self::MixedAlive => "mixed-alive",
        }
    }

    /// Returns the required abilities. Mixes need none: they skip and report unsupported families.
    #[must_use]
    pub const fn needs(self) -> &'static [Ability] {
        match self {
            Self::IsolatedLeader
            | Self::Halves
            | Self::MinorityThird
            | Self::MajoritiesRing
            | Self::Bridge
            | Self::OneWay
            | Self::Flapping => &[Ability::Network],
            Self::Packets => &[Ability::Network, Ability::Tun],
            Self::Clock => &[Ability::Faketime],
            Self::PowerCut => &[Ability::Root, Ability::Loop],
            Self::SyncError => &[Ability::Strace],
            // A small tmpfs, for which a mount namespace is enough.
            Self::FullDisk => &[Ability::Network],
            Self::None
            | Self::Pause
            | Self::Kill
            | Self::Membership
            | Self::Mixed
            | Self::MixedAlive => &[],
        }
    }

    /// Returns the minimum and maximum duration of a fault. Mixes last longer so that several
    /// families get a turn.
    #[must_use]
    pub const fn duration_range(self) -> (Duration, Duration) {
        let is_mix = matches!(self, Self::Mixed | Self::MixedAlive);
        let (min, max) = if is_mix { (20, 40) } else { (2, 6) };
        (Duration::from_secs(min), Duration::from_secs(max))
    }

    /// Returns `true` if the family's faults need nodes that persist their state.
    #[must_use]
    pub const fn needs_disk(self) -> bool {
        matches!(self, Self::Kill | Self::PowerCut | Self::FullDisk | Self::SyncError | Self::Mixed)
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Family {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let all = || Self::ALL.iter().chain(&[Self::MixedAlive, Self::None]);
        all().find(|family| family.name() == text).copied().ok_or_else(|| {
            let names: Vec<&str> = all().map(|family| family.name()).collect();
            Failure::new(format!("no family '{text}'; there are {}", names.join(", ")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        for family in Family::ALL.into_iter().chain([Family::MixedAlive, Family::None]) {
            assert_eq!(family.name().parse(), Ok(family));
        }
        assert!("".parse::<Family>().is_err());
    }
}
