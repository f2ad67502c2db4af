//! Classifies and counts the outcomes of rounds.
//!
//! A message published after the subscription was confirmed must arrive. A miss is tolerated only
//! in a changing fleet, and only if a loss was reported for that publisher's link.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::harness::figures::{self, quantile, text};
use crate::harness::pushes::Loss;

/// Maximum number of failed rounds that are printed in full.
const DETAILS_MAX: usize = 20;

/// The kind of channel that a round uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Never used before.
    Fresh,
    /// Published to just before the round, without a subscriber.
    Primed,
    /// Carries background traffic, but has no subscriber on the subscribing node.
    Busy,
}

impl Kind {
    const ALL: [Self; 3] = [Self::Fresh, Self::Primed, Self::Busy];

    const fn name(self) -> &'static str {
        match self {
            Self::Fresh => "fresh",
            Self::Primed => "published to before",
            Self::Busy => "busy",
        }
    }
}

/// The observations made during one round.
#[derive(Debug, Clone, Default)]
pub(super) struct RoundLog {
    /// How long SUBSCRIBE took, if it was confirmed.
    pub(super) confirmed: Option<Duration>,
    /// Whether PUBLISH was answered with a count.
    pub(super) is_published: bool,
    /// Time from sending PUBLISH until the message first arrived.
    pub(super) arrived: Option<Duration>,
    pub(super) deliveries: usize,
    /// Why either connection failed, if one did.
    pub(super) conn_error: Option<String>,
    /// Loss notices received since SUBSCRIBE.
    pub(super) losses: Vec<Loss>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The message arrived exactly once.
    Arrived,
    /// A connection failed mid-round, so no delivery was guaranteed.
    Unknown,
    /// The message is missing, but a loss was reported for the publisher's link.
    ReportedMiss,
    /// The message is missing and no loss was reported.
    SilentMiss,
    /// SUBSCRIBE or PUBLISH got no reply, although the connection stayed open.
    Stuck,
    /// The message arrived more than once.
    Repeated,
}

impl RoundLog {
    /// Classifies the round. `publisher` is the ID of the publishing node.
    pub(super) fn verdict(&self, publisher: &str) -> Verdict {
        if self.deliveries > 1 {
            return Verdict::Repeated;
        }
        if self.arrived.is_some() {
            return Verdict::Arrived;
        }
        if self.conn_error.is_some() {
            return Verdict::Unknown;
        }
        if self.confirmed.is_none() || !self.is_published {
            return Verdict::Stuck;
        }
        if self.has_loss_from(publisher) { Verdict::ReportedMiss } else { Verdict::SilentMiss }
    }

    /// Returns `true` if a loss was reported for the link to `publisher`.
    pub(super) fn has_loss_from(&self, publisher: &str) -> bool {
        let is_match = |loss: &Loss| {
            loss.cause == "link" && loss.publisher.as_deref().is_some_and(|id| id == publisher)
        };
        self.losses.iter().any(is_match)
    }
}

/// The counts of many rounds.
#[derive(Debug, Default)]
pub(super) struct Tally {
    rounds: [u64; 3],
    arrived: u64,
    unknown: u64,
    reported_misses: u64,
    silent_misses: u64,
    stuck: u64,
    repeated: u64,
    /// Number of loss notices, whether or not a message was missed.
    losses: u64,
    confirmed: Vec<Duration>,
    arrivals: Vec<Duration>,
    /// IDs of the publishing nodes of reported misses.
    lossy_publishers: BTreeSet<String>,
    /// Descriptions of the failed rounds.
    details: Vec<String>,
}

/// The channel and nodes of a round.
#[derive(Debug, Clone)]
pub(super) struct RoundSetup {
    pub(super) kind: Kind,
    pub(super) number: u64,
    pub(super) channel: String,
    pub(super) subscriber: usize,
    pub(super) publisher: usize,
    pub(super) publisher_id: String,
}

impl Tally {
    pub(super) fn add(&mut self, setup: &RoundSetup, log: &RoundLog) -> Verdict {
        let verdict = log.verdict(&setup.publisher_id);
        if let Some(rounds) = self.rounds.get_mut(setup.kind as usize) {
            *rounds += 1;
        }
        *match verdict {
            Verdict::Arrived => &mut self.arrived,
            Verdict::Unknown => &mut self.unknown,
            Verdict::ReportedMiss => &mut self.reported_misses,
            Verdict::SilentMiss => &mut self.silent_misses,
            Verdict::Stuck => &mut self.stuck,
            Verdict::Repeated => &mut self.repeated,
        } += 1;
        self.losses += log.losses.len() as u64;
        self.confirmed.extend(log.confirmed);
        self.arrivals.extend(log.arrived);
        if verdict == Verdict::ReportedMiss {
            self.lossy_publishers.insert(setup.publisher_id.clone());
        }
        if !matches!(verdict, Verdict::Arrived | Verdict::Unknown)
            && self.details.len() < DETAILS_MAX
        {
            let RoundSetup { kind, number, channel, subscriber, publisher, .. } = setup;
            let losses: Vec<String> = log.losses.iter().map(ToString::to_string).collect();
            self.details.push(format!(
                "{verdict:?}: round {number}, channel {channel} ({}), subscribed at n{subscriber}, published at \
                 n{publisher} ({}); told: [{}]",
                kind.name(),
                setup.publisher_id,
                losses.join("; ")
            ));
        }
        verdict
    }

    pub(super) fn merge(&mut self, other: Self) {
        for (sum, count) in self.rounds.iter_mut().zip(other.rounds) {
            *sum += count;
        }
        self.arrived += other.arrived;
        self.unknown += other.unknown;
        self.reported_misses += other.reported_misses;
        self.silent_misses += other.silent_misses;
        self.stuck += other.stuck;
        self.repeated += other.repeated;
        self.losses += other.losses;
        self.lossy_publishers.extend(other.lossy_publishers);
        self.confirmed.extend(other.confirmed);
        self.arrivals.extend(other.arrivals);
        self.details.extend(other.details);
    }

    /// Returns the number of failed rounds. Reported misses are tolerated only if `is_fleet`.
    pub(super) const fn violations(&self, is_fleet: bool) -> u64 {
        let reported = if is_fleet { 0 } else { self.reported_misses };
        self.silent_misses + self.stuck + self.repeated + reported
    }

    pub(super) const fn lossy_publishers(&self) -> &BTreeSet<String> {
        &self.lossy_publishers
    }

    /// Prints the figures, and each round that went wrong.
    pub(super) fn print(&mut self, label: &str) {
        for detail in self.details.iter().take(DETAILS_MAX) {
            figures::note(detail);
        }
        figures::figure(format!("{label}: {self}"));
        self.confirmed.sort_unstable();
        self.arrivals.sort_unstable();
        let parts = [
            ("from SUBSCRIBE to its confirmation", &self.confirmed),
            ("from PUBLISH to the message", &self.arrivals),
        ];
        for (name, times) in parts {
            let at = |share| quantile(times, share).map(text).unwrap_or_default();
            let worst = times.last().copied().map(text).unwrap_or_default();
            let (median, p99) = (at(0.5), at(0.99));
            figures::figure(format!(
                "{label}: {name}: median {median}, p99 {p99}, worst {worst}, of {}",
                times.len()
            ));
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds: Vec<String> = Kind::ALL
            .iter()
            .zip(self.rounds)
            .filter(|(_, count)| *count > 0)
            .map(|(kind, count)| format!("{count} {}", kind.name()))
            .collect();
        let rounds: u64 = self.rounds.iter().sum();
        write!(f, "{rounds} rounds ({}), {} arrived, ", kinds.join(", "), self.arrived)?;
        let Self { reported_misses, silent_misses, stuck, repeated, unknown, losses, .. } = self;
        write!(f, "{silent_misses} missed and not told, {reported_misses} missed and told, ")?;
        write!(
            f,
            "{unknown} unknown, {stuck} stuck, {repeated} repeated, {losses} pushes of a loss"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss(cause: &str, publisher: &str) -> Loss {
        Loss { cause: cause.into(), count: None, publisher: Some(publisher.into()) }
    }

    fn delivered() -> RoundLog {
        let time = Some(Duration::from_millis(1));
        RoundLog {
            confirmed: time,
            is_published: true,
            arrived: time,
            deliveries: 1,
            ..RoundLog::default()
        }
    }

    fn missed() -> RoundLog {
        RoundLog { arrived: None, deliveries: 0, ..delivered() }
    }

    #[test]
    fn each_planted_fault_is_judged() {
        assert_eq!(delivered().verdict("a"), Verdict::Arrived);
        assert_eq!(missed().verdict("a"), Verdict::SilentMiss);
        let reported = RoundLog { losses: vec![loss("link", "a")], ..missed() };
        assert_eq!(reported.verdict("a"), Verdict::ReportedMiss);
        assert_eq!(reported.verdict("b"), Verdict::SilentMiss, "another link");
        let slow = RoundLog { losses: vec![loss("slow", "a")], ..missed() };
        assert_eq!(slow.verdict("a"), Verdict::SilentMiss, "no link");
        let unconfirmed = RoundLog { confirmed: None, ..missed() };
        assert_eq!(unconfirmed.verdict("a"), Verdict::Stuck);
        let unpublished = RoundLog { is_published: false, ..missed() };
        assert_eq!(unpublished.verdict("a"), Verdict::Stuck);
        let cut = RoundLog { conn_error: Some("closed".into()), ..unpublished };
        assert_eq!(cut.verdict("a"), Verdict::Unknown);
        assert_eq!(RoundLog { deliveries: 2, ..delivered() }.verdict("a"), Verdict::Repeated);
    }

    #[test]
    fn merging_keeps_all_failures() {
        let setup = RoundSetup {
            kind: Kind::Busy,
            number: 7,
            channel: "c".into(),
            subscriber: 1,
            publisher: 2,
            publisher_id: "a".into(),
        };
        let reported = RoundLog { losses: vec![loss("link", "a")], ..missed() };
        let mut all = Tally::default();
        for log in [delivered(), missed(), reported, RoundLog { deliveries: 2, ..delivered() }] {
            let mut one = Tally::default();
            one.add(&setup, &log);
            all.merge(one);
        }
        assert_eq!((all.violations(true), all.violations(false)), (2, 3));
        assert_eq!((all.arrived, all.rounds, all.details.len()), (1, [0, 0, 4], 3));
        assert!(all.details[0].contains("round 7, channel c (busy), subscribed at n1"));
        let text = all.to_string();
        assert!(
            text.contains("4 rounds (4 busy), 1 arrived, 1 missed and not told, 1 missed and told")
        );
    }
}
