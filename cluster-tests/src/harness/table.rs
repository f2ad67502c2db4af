//! The Markdown result table of benchmarks: a row per metric and a column per system.
//!
//! A cell shows the median of its values and its ratio to the first column. `benches/compare/figures.py`
//! prints the same format.

use super::figures::note;

/// Measurements by row and column, both in insertion order.
#[derive(Debug, Default)]
pub struct Table {
    rows: Vec<String>,
    columns: Vec<String>,
    values: Vec<(usize, usize, f64)>,
}

fn intern(names: &mut Vec<String>, name: &str) -> usize {
    names.iter().position(|other| other == name).unwrap_or_else(|| {
        names.push(name.to_owned());
        names.len() - 1
    })
}

impl Table {
    /// Adds one measurement. The row's name should include the unit.
    pub fn add(&mut self, row: &str, column: &str, value: f64) {
        self.values.push((intern(&mut self.rows, row), intern(&mut self.columns, column), value));
    }

    fn median(&self, cell: (usize, usize)) -> Option<f64> {
        let in_cell = self.values.iter().filter(|(row, column, _)| (*row, *column) == cell);
        let mut values: Vec<f64> = in_cell.map(|(_, _, value)| *value).collect();
        values.sort_by(f64::total_cmp);
        Some(f64::midpoint(*values.get(values.len() / 2)?, values[(values.len() - 1) / 2]))
    }

    fn render(&self) -> String {
        let mut text = format!(
            "| | {} |\n|---|{}",
            self.columns.join(" | "),
            "--:|".repeat(self.columns.len())
        );
        for (row, name) in self.rows.iter().enumerate() {
            text += &format!("\n| {name} |");
            let first = self.median((row, 0)).filter(|first| *first > 0.0);
            for column in 0..self.columns.len() {
                if let Some(value) = self.median((row, column)) {
                    text += &format!(" {value:.*}", if value < 100.0 { 2 } else { 0 });
                    if let Some(first) = first.filter(|_| column > 0) {
                        text += &format!(" ({:.2}x)", value / first);
                    }
                }
                text += " |";
            }
        }
        text
    }

    /// Prints the table.
    pub fn print(&self) {
        note(self.render());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_is_a_median_with_its_ratio_to_the_first_column() {
        let mut table = Table::default();
        for (column, value) in [("a", 900.0), ("b", 40.0), ("a", 100.0), ("b", 60.0), ("a", 200.0)]
        {
            table.add("rate", column, value);
        }
        table.add("only b", "b", 1.5);
        let rows = "| rate | 200 | 50.00 (0.25x) |\n| only b | | 1.50 |";
        assert_eq!(table.render(), format!("| | a | b |\n|---|--:|--:|\n{rows}"));
    }
}
