//! The settings of the object store that keeps a copy of the state, and the intervals for uploads,
//! lease renewals and checks that follow from them.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytesize::ByteSize;
use quorate_base::time::timeouts;
use serde::{Deserialize, Serialize};

const DAY: Duration = Duration::from_secs(86_400);
/// The time that the requests of one upload may take without exceeding the loss.
const UPLOAD_TIME: Duration = Duration::from_millis(600);
/// The time between two renewals of an idle fleet's only replica. It shares its permit with no
/// other, and gets its own outage promise at once. The rest of the lease leaves time for four
/// attempts.
const LONE_RENEWAL_INTERVAL: Duration = Duration::from_millis(5_500);

/// Where a process runs, as hashes of what its platform says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    pub service: Option<u64>,
    pub deployment: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreOptions {
    /// How much a crash of all machines may lose. If this is set, no write waits for its upload.
    pub loss: Option<Duration>,
    /// How long earlier states can be restored.
    pub history: Option<Duration>,
    /// How much room they may take.
    pub history_max: Option<ByteSize>,
    /// Whether the nodes find each other through the store.
    pub shares_addresses: bool,
    /// Whether the URL names no other machine.
    pub names_no_hosts: bool,
    /// Whether a new container is not known to reach this one.
    pub may_be_unreachable: bool,
    /// The service to which this process belongs, as in [`Instance`].
    pub service: Option<u64>,
    /// Set if this process asks for the lease, and hands it over, when it reaches no other.
    pub instance: Option<Instance>,
}

impl StoreOptions {
    /// A longer time would save nothing, because the lease needs its renewals in any case.
    pub const LOSS_RANGE: RangeInclusive<Duration> =
        Duration::from_secs(2)..=Duration::from_secs(5);

    fn loss(self) -> Duration {
        self.loss.unwrap_or(*Self::LOSS_RANGE.start())
    }

    pub(super) fn history(self) -> Duration {
        self.history.unwrap_or(DAY)
    }

    /// Returns the time between two uploads of new entries.
    pub(super) fn upload_interval(self) -> Duration {
        self.loss().saturating_sub(UPLOAD_TIME)
    }

    /// Returns the time between two renewals without new entries.
    pub(super) fn renewal_interval(self, replicas: usize) -> Duration {
        if replicas <= 1 {
            return LONE_RENEWAL_INTERVAL;
        }
        self.upload_interval().max(timeouts::UPKEEP_INTERVAL)
    }

    /// Returns the time between two checks of the copy, and of each voter's access.
    pub(super) fn audit_interval(self) -> Duration {
        self.loss() * 30
    }
}
