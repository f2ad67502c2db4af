//! Commands specific to the `quorate` program. `admin` has those shared with the npm package.
//!
//! Uses only the library's public API. Usage and configuration errors are [`Failure::Usage`], all
//! others [`Failure::Fatal`]; each is one line.

pub(crate) mod arguments;
pub(crate) mod dev;
pub(crate) mod file_limit;
pub(crate) mod follow;
pub(crate) mod log;
pub(crate) mod serve;
pub(crate) mod settings;
mod signals;

pub(crate) use quorate::internal::admin::{Failure, answer};

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    #[test]
    fn manual_lists_every_command_that_exists_and_no_other() {
        let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for spec in quorate_data::command::table::all() {
            groups.entry(spec.group).or_default().push(spec.name.to_uppercase());
        }
        let mut table = String::from("| group | commands |\n|---|---|\n");
        for (group, names) in groups {
            table.push_str(&format!("| {group} | {} |\n", names.join(" ")));
        }
        let page = include_str!("../../docs/redis/commands.md");
        let listed = page.split("<!-- commands -->\n").nth(1).unwrap_or_default();
        assert!(
            listed == table,
            "docs/redis/commands.md lists\n{listed}\nand the table of commands has\n{table}"
        );
    }
}
