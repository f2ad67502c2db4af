//! The figures of a run, and the page `RESULTS.md`, which has those of every family.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::binary;

const FILE: &str = "result.json";
const EXPLANATION: &str = "\
- A family runs for as many **minutes** as the command says, and `partitions` for four. With `--brief`, a run need not meet every \
kind of fault of its family. So the table is a sample, and the longest outage depends on which faults were drawn.
- An **operation** is one request of a client. Those that failed or timed out during a fault count too.
- A **fault** counts only once the test has seen its effect. [Each family](docs/faults.md) has several kinds.
- A **lost write** was acknowledged, and is missing from the last read of its set or list. The [checkers](docs/jepsen.md#checkers) \
judge all other operations too, and their result is the verdict.
- An **outage** is a time in which no node acknowledged a write. A cluster refuses writes for as long as it has no majority, so the \
faults that kill, pause or cut apart a majority cause an outage of their own length, and of the restart.
";

/// The figures of one run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Figures {
    pub(super) operations: u64,
    pub(super) faults: usize,
    /// The acknowledged writes to sets and lists that a later read had to show.
    pub(super) checked_writes: u64,
    pub(super) lost_writes: u64,
    pub(super) longest_outage: Duration,
    pub(super) left_out: Vec<String>,
}

impl Figures {
    pub(super) fn save(&self, folder: &Path) -> Outcome {
        let text = serde_json::to_string(self).map_err(|error| Failure::new(error.to_string()))?;
        Ok(std::fs::write(folder.join(FILE), text)?)
    }

    /// Removes the figures of an earlier run, if there are any.
    pub(super) fn remove(folder: &Path) {
        drop(std::fs::remove_file(folder.join(FILE)));
    }

    /// Returns the figures in `folder`, if its run has come so far.
    pub(super) fn load(folder: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(folder.join(FILE)).ok()?).ok()
    }
}

/// One row of the page.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) nodes: usize,
    pub(super) figures: Option<Figures>,
    pub(super) verdict: &'static str,
}

/// Writes the page for `rows`, with the command, the program and the machine that they are from.
pub(super) fn write(path: &Path, command: &str, rows: &[Row]) -> Outcome {
    let program = binary()?;
    let build = program.parent().and_then(Path::file_name).unwrap_or_default().display();
    let version = output_of(Command::new(&program).arg("--version"));
    let mut git = Command::new("git");
    git.current_dir(env!("CARGO_MANIFEST_DIR")).args(["rev-parse", "--short", "HEAD"]);
    let commit = output_of(&mut git);
    let cores = std::thread::available_parallelism()?;
    let system = format!("{} {}", std::env::consts::ARCH, std::env::consts::OS);
    let mut page = format!(
        "# Results of the partition tests\n\n\
         These are the figures of {version} at commit `{commit}`, in the build `{build}`. All processes ran on one \
         machine with {cores} cores ({system}). This command ran the tests and wrote this page:\n\n\
         ```sh\n{command}\n```\n\n{}\n{EXPLANATION}",
        table(rows)
    );
    for row in rows {
        for text in row.figures.iter().flat_map(|figures| &figures.left_out) {
            page += &format!("\nLeft out of `{}` with {} nodes: {text}.\n", row.name, row.nodes);
        }
    }
    Ok(std::fs::write(path, page)?)
}

fn output_of(command: &mut Command) -> String {
    let output = command.output().ok().filter(|output| output.status.success());
    output.map_or("unknown".into(), |it| String::from_utf8_lossy(&it.stdout).trim().to_owned())
}

fn table(rows: &[Row]) -> String {
    let mut text =
        "| family | nodes | operations | faults | lost writes | longest outage | verdict |\n\
         |---|--:|--:|--:|--:|--:|---|\n"
            .to_owned();
    for Row { name, nodes, figures, verdict } in rows {
        let cells = figures.as_ref().map_or("| | |".to_owned(), |figures| {
            let Figures { operations, faults, checked_writes, lost_writes, .. } = figures;
            let outage = figures.longest_outage.as_secs_f64();
            format!("{operations} | {faults} | {lost_writes} of {checked_writes} | {outage:.2} s")
        });
        text += &format!("| `{name}` | {nodes} | {cells} | {verdict} |\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_figures_fill_their_row_and_missing_ones_leave_it_empty() -> Outcome {
        let folder = tempfile::tempdir()?;
        let row = |verdict| Row {
            name: "kill".into(),
            nodes: 3,
            figures: Figures::load(folder.path()),
            verdict,
        };
        let missing = row("left out");
        let figures = Figures {
            operations: 900,
            faults: 4,
            checked_writes: 70,
            lost_writes: 2,
            longest_outage: Duration::from_millis(1250),
            left_out: Vec::new(),
        };
        figures.save(folder.path())?;
        let text = table(&[missing, row("INVALID")]);
        assert!(text.contains("| `kill` | 3 | | | | | left out |\n"), "{text}");
        assert!(
            text.ends_with("| `kill` | 3 | 900 | 4 | 2 of 70 | 1.25 s | INVALID |\n"),
            "{text}"
        );
        Ok(())
    }
}
