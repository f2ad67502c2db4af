//! Reads `QUORATE_LOG` and `QUORATE_LOG_FORMAT`, for the program and the addon.

use tracing::Level;
use tracing::level_filters::LevelFilter;

use super::quiet;
use crate::variables::Variables;

/// The beginnings of the targets that a filter may name without a level.
const CRATES: [&str; 5] = ["quorate", "openraft", "chitchat", "quinn", "rustls"];

/// The form of the lines on standard error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Text for people.
    #[default]
    Text,
    /// One JSON object in each line.
    Json,
}

impl Format {
    /// Reads `QUORATE_LOG_FORMAT`.
    ///
    /// # Errors
    /// Fails with a text for the user if it names no format.
    pub fn read(variables: &Variables) -> Result<Self, String> {
        match variables.text("QUORATE_LOG_FORMAT").as_deref() {
            None | Some("text") => Ok(Self::Text),
            Some("json") => Ok(Self::Json),
            Some(other) => Err(format!("QUORATE_LOG_FORMAT: '{other}' is neither text nor json")),
        }
    }
}

/// Turns the value of `QUORATE_LOG` into the directives of a filter. Up to the level `info`, they
/// leave out openraft's routine lines, unless the value names that library.
///
/// # Errors
/// Fails with a text for the user if a word is neither a level nor a module. A filter would take it
/// for a module, and log nothing.
pub fn filter(given: &str) -> Result<String, String> {
    let mut is_brief = false;
    for word in given.split(',').filter(|it| !it.is_empty() && !it.contains(['=', '['])) {
        if let Ok(level) = word.parse::<LevelFilter>() {
            is_brief = level.into_level().is_some_and(|it| it <= Level::INFO);
        } else if !CRATES.iter().any(|name| word.starts_with(name)) {
            return Err(format!(
                "QUORATE_LOG: '{word}' is no level; use off, error, warn, info, debug or trace"
            ));
        }
    }
    let is_quiet = is_brief && !given.contains("openraft");
    Ok(if is_quiet { format!("{},{given}", quiet::directives()) } else { given.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::{filter, quiet};

    #[test]
    fn only_a_brief_log_leaves_the_raft_library_out() {
        for given in ["error", "WARN", "info", "warn,quorate_cluster=debug"] {
            assert_eq!(filter(given), Ok(format!("{},{given}", quiet::directives())));
        }
        for given in ["off", "debug", "info,openraft=debug", "quorate_cluster"] {
            assert_eq!(filter(given).as_deref(), Ok(given));
        }
    }

    #[test]
    fn a_word_that_is_no_level_is_refused() {
        for given in ["warning", "quorate=debug,verbose"] {
            assert!(filter(given).unwrap_err().contains("is no level"), "{given}");
        }
    }
}
