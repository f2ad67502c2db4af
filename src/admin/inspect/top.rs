//! Sums up the lines of `quorate monitor` by process, command and kind of key.
//!
//! Invariants: a process's total includes the lines that its node has dropped; the memory is bounded,
//! however many keys there are.

use std::time::Duration;

use quorate_base::ordered::{ColdSort, OrdMap};
use quorate_data::command::table;
use quorate_data::resp::split_words;

use crate::node::browse::patterns::write_pattern;
use crate::node::browse::text_of;
use crate::node::traffic::monitor::LOSS_COMMAND;

const PROCESSES_SHOWN: usize = 8;
const KINDS_SHOWN: usize = 5;
/// Further kinds of one process are counted by their command alone.
const KINDS_MAX: usize = 1024;
const KEY_BYTES_MAX: usize = 60;

/// The number of commands by process, and then by command and kind of key.
#[derive(Debug, Default)]
pub(super) struct Top(OrdMap<String, OrdMap<String, u64>>);

impl Top {
    pub(super) fn add(&mut self, process: &str, lines: &str) {
        let kinds = self.0.entry(process.to_owned()).or_default();
        for (command, key, count) in lines.lines().filter_map(parse) {
            let kind = format!("{command} {key}");
            let has_room = kinds.len() < KINDS_MAX || kinds.contains_key(&kind);
            *kinds.entry(if has_room { kind } else { format!("{command} *") }).or_default() +=
                count;
        }
    }

    /// Returns the rates over `elapsed`, the highest first.
    pub(super) fn table(&self, elapsed: Duration) -> String {
        let rate = |count: u64| format!("{:>9.1}/s", count as f64 / elapsed.as_secs_f64());
        let totals = self.0.iter().map(|(process, kinds)| (kinds.values().sum(), process));
        let totals = descending(totals.collect());
        let mut text = format!("{}  all processes\n", rate(totals.iter().map(|it| it.0).sum()));
        for (total, process) in totals.into_iter().take(PROCESSES_SHOWN) {
            text += &format!("\n{}  {process}\n", rate(total));
            let kinds = self.0[process].iter().map(|(kind, count)| (*count, kind));
            for (count, kind) in descending(kinds.collect()).into_iter().take(KINDS_SHOWN) {
                text += &format!("{}    {}\n", rate(count), kind.trim_end());
            }
        }
        text
    }
}

fn descending(mut rows: Vec<(u64, &String)>) -> Vec<(u64, &String)> {
    rows.cold_sort_by(|one, other| other.0.cmp(&one.0).then(one.1.cmp(other.1)));
    rows
}

/// Returns the command of a line, its kind of key or channel, and how many commands it stands for.
fn parse(line: &str) -> Option<(String, String, u64)> {
    let words = split_words(line.split_once("] ")?.1.as_bytes())?;
    let name = text_of(&words.first()?.to_ascii_lowercase(), KEY_BYTES_MAX);
    if name == LOSS_COMMAND {
        let count = str::from_utf8(words.get(1)?).ok()?.parse().ok()?;
        return Some(("(dropped, because they came too fast)".to_owned(), String::new(), count));
    }
    let key = table::keys_of(&words).into_iter().next().or_else(|| words.get(1).cloned());
    let mut pattern = Vec::new();
    write_pattern(&key.unwrap_or_default(), &mut pattern);
    Some((name, text_of(&pattern, KEY_BYTES_MAX), 1))
}
