//! Reports the distribution of write gaps as a summary line, plots and CSV.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use crate::check::report;
use crate::check::report::plot::{self, Sample, Unit};
use crate::harness::failure::Outcome;
use crate::harness::figures::{quantile, text};

/// The gaps of rounds of one kind.
#[derive(Debug, Clone)]
pub(super) struct GapStats {
    name: String,
    /// Sorted in ascending order.
    gaps: Vec<Duration>,
    /// The gaps in round order.
    rounds: Vec<Duration>,
}

impl GapStats {
    pub(super) fn new(name: String, rounds: Vec<Duration>) -> Self {
        let mut gaps = rounds.clone();
        gaps.sort_unstable();
        Self { name, gaps, rounds }
    }
}

impl fmt::Display for GapStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "write gap, {}, {} rounds: ", self.name, self.gaps.len())?;
        let at = |share| quantile(&self.gaps, share).map(text).unwrap_or_default();
        let [min, p50, p90, p99, max] = [0.0, 0.5, 0.9, 0.99, 1.0].map(at);
        write!(f, "min {min}, p50 {p50}, p90 {p90}, p99 {p99}, max {max}")
    }
}

/// Writes `failover.html`, its plots as files of their own, and `failover.csv`.
pub(super) fn write(folder: &Path, all_stats: &[GapStats]) -> Outcome {
    std::fs::create_dir_all(folder)?;
    let samples: Vec<Sample> = all_stats
        .iter()
        .map(|stats| Sample {
            name: stats.name.clone(),
            values: stats.gaps.iter().map(Duration::as_secs_f64).collect(),
        })
        .collect();
    let ecdf = plot::ecdf("rounds whose write gap was no longer than", Unit::Seconds, &samples);
    let histogram = plot::histogram("rounds by their write gap", Unit::Seconds, &samples);
    std::fs::write(folder.join("failover-ecdf.svg"), &ecdf)?;
    std::fs::write(folder.join("failover-histogram.svg"), &histogram)?;
    let mut parts = vec![ecdf, histogram];
    parts.extend(
        all_stats.iter().map(|stats| format!("<p>{}</p>", plot::escape(&stats.to_string()))),
    );
    std::fs::write(folder.join("failover.html"), report::page("Failover", &parts))?;
    let mut table = "kind,round,gap_ms\n".to_owned();
    for stats in all_stats {
        for (number, gap) in stats.rounds.iter().enumerate() {
            let ms = gap.as_secs_f64() * 1e3;
            table += &format!("\"{}\",{},{ms:.1}\n", stats.name, number + 1);
        }
    }
    Ok(std::fs::write(folder.join("failover.csv"), table)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_and_csv_cover_every_round() -> Outcome {
        let gaps: Vec<Duration> = (1..=100).rev().map(Duration::from_millis).collect();
        let stats = GapStats::new("one, \"two\" & <three>".into(), gaps);
        let line = "100 rounds: min 1.0 ms, p50 51.0 ms, p90 91.0 ms, p99 100 ms, max 100 ms";
        assert!(stats.to_string().ends_with(line), "{stats}");
        let folder = tempfile::tempdir()?;
        write(folder.path(), &[stats])?;
        let table = std::fs::read_to_string(folder.path().join("failover.csv"))?;
        assert_eq!(table.lines().count(), 101);
        assert!(table.contains("\",1,100.0\n"), "{table}");
        let page = std::fs::read_to_string(folder.path().join("failover.html"))?;
        assert!(page.contains("&lt;three&gt;") && !page.contains("<three>"));
        assert_eq!(page.matches("<svg").count(), 2);
        Ok(())
    }
}
