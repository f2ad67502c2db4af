//! Reads counters from the nodes' `/metrics`.
//!
//! A counter that no node reports is `None`, not zero.

use std::collections::BTreeMap;

use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::http_get;

/// The samples of one or more nodes, summed by metric name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counters {
    sums: BTreeMap<String, u64>,
    /// The individual samples, with their labels.
    samples: Vec<(String, u64)>,
}

impl Counters {
    /// Scrapes all `endpoints`.
    ///
    /// # Errors
    /// When an endpoint does not answer.
    pub async fn read(endpoints: &[Endpoint]) -> Outcome<Self> {
        let mut counters = Self::default();
        for endpoint in endpoints {
            let (code, body) = http_get(endpoint.http, "/metrics").await?;
            if code != 200 {
                return Err(Failure::new(format!("/metrics of n{} answers {code}", endpoint.slot)));
            }
            counters.add_samples(&body);
        }
        Ok(counters)
    }

    /// Adds the samples of one node.
    fn add_samples(&mut self, text: &str) {
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            // Split at the last space, because labels may contain spaces.
            let Some((name, value)) = line.rsplit_once(' ') else { continue };
            let Ok(value) = value.parse::<u64>() else { continue };
            self.samples.push((name.to_owned(), value));
            let name = name.split('{').next().unwrap_or(name);
            *self.sums.entry(name.to_owned()).or_default() += value;
        }
    }

    /// Returns the sum of a metric, if any node reported it.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<u64> {
        self.sums.get(name).copied()
    }

    /// Returns the samples of a metric, keyed by the value of `label`.
    #[must_use]
    pub fn by_label(&self, name: &str, label: &str) -> BTreeMap<String, u64> {
        let value = |sample: &str| {
            let labels = sample.strip_prefix(name)?.strip_prefix('{')?;
            let (_, rest) = labels.split_once(&format!("{label}=\""))?;
            Some(rest.split('"').next()?.to_owned())
        };
        self.samples.iter().filter_map(|(sample, count)| Some((value(sample)?, *count))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_summed_up_and_absent_ones_are_unknown() {
        let mut before = Counters::default();
        before.add_samples(
            "# HELP a_total x\na_total{peer=\"n 1\"} 2\na_total{peer=\"n2\"} 3\nb 1\n",
        );
        let mut after = before.clone();
        after.add_samples("a_total{peer=\"n3\"} 4\nc 9\nd 1.5\n");
        assert_eq!((before.get("a_total"), before.get("c")), (Some(5), None));
        assert_eq!(after.get("a_total"), Some(9));
        assert_eq!(
            before.by_label("a_total", "peer"),
            BTreeMap::from([("n 1".into(), 2), ("n2".into(), 3)])
        );
        assert_eq!((after.get("c"), after.get("d")), (Some(9), None));
    }
}
