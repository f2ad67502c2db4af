//! The environment variables that quorate reads.
//!
//! On Bun, in a worker thread and under Jest, JavaScript's `process.env` is not the environment of
//! the process. The addon therefore passes its own [`Variables`]. Each node starts within
//! [`Variables::scope`], because the threads of one process can have different variables.
//! Invariant: no other module of the library reads the environment.
//!
//! Copying `process.env` into the environment of the process is no alternative, because writing to
//! the environment is unsafe while other threads run. The price of passing it is that a node in
//! JavaScript starts a tick after its constructor, and that code outside a node's start sees the
//! variables of the newest node.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

/// The URL of the test fleet that has started this process. It overrides all other settings. No
/// user sets it, so no `.env` file overwrites it.
pub const TEST_FLEET: &str = "QUORATE_TEST_FLEET";
/// The rendezvous folder that belongs to [`TEST_FLEET`].
pub const TEST_FOLDER: &str = "QUORATE_TEST_FLEET_FOLDER";

static DEFAULT: Mutex<Variables> = Mutex::new(Variables { given: None, inherits: true });

tokio::task_local! {
    static SCOPED: Variables;
}

/// A set of environment variables. `Debug` shows none of them, because some are secrets.
#[derive(Clone)]
pub struct Variables {
    given: Option<Arc<[(String, String)]>>,
    /// Whether a variable that is not given is looked up in the environment of the process.
    inherits: bool,
}

impl fmt::Debug for Variables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Variables").finish_non_exhaustive()
    }
}

impl Variables {
    /// Creates a set that replaces the environment of the process.
    #[must_use]
    pub fn new(given: Vec<(String, String)>) -> Self {
        Self { given: Some(given.into()), inherits: false }
    }

    /// Adds the variables of the process that this set lacks.
    #[must_use]
    pub const fn inheriting(mut self) -> Self {
        self.inherits = true;
        self
    }

    /// Returns the set of the current scope, or else the default.
    #[must_use]
    pub fn current() -> Self {
        SCOPED.try_with(Self::clone).unwrap_or_else(|_| DEFAULT.lock().clone())
    }

    /// Makes this the set for all code outside a scope.
    pub fn make_default(&self) {
        *DEFAULT.lock() = self.clone();
    }

    /// Runs `action` with this set as the current one.
    pub fn with<T>(&self, action: impl FnOnce() -> T) -> T {
        SCOPED.sync_scope(self.clone(), action)
    }

    /// Runs `future` with this set as the current one. Tasks that it spawns get the default.
    pub fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        SCOPED.scope(self, future)
    }

    /// Returns a variable, or `None` if it is unset or is not Unicode.
    #[must_use]
    pub fn text(&self, name: &str) -> Option<String> {
        self.get(name)?.into_string().ok()
    }

    fn get(&self, name: &str) -> Option<OsString> {
        let is_named = |it: &str| it == name || cfg!(windows) && it.eq_ignore_ascii_case(name);
        let given = self.given.as_deref().unwrap_or_default().iter().find(|it| is_named(&it.0));
        // A game cannot leave its test fleet by clearing `process.env`.
        let inherits = self.inherits || [TEST_FLEET, TEST_FOLDER].contains(&name);
        given
            .map(|it| OsString::from(&it.1))
            .or_else(|| inherits.then(|| std::env::var_os(name))?)
    }
}

/// Returns a variable of the current set, or `None` if it is unset or empty.
pub fn get(name: &str) -> Option<OsString> {
    Variables::current().get(name).filter(|value| !value.is_empty())
}

/// Like [`get`], but replaces bytes that are not Unicode.
pub fn text(name: &str) -> Option<String> {
    get(name).map(|value| value.to_string_lossy().into_owned())
}

/// Returns the folder for temporary files.
pub fn temp_dir() -> PathBuf {
    let names: &[&str] = if cfg!(windows) { &["TMP", "TEMP"] } else { &["TMPDIR"] };
    names.iter().find_map(|name| get(name)).map_or_else(std::env::temp_dir, PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_url(url: &str) -> Variables {
        Variables::new(vec![("QUORATE_URL".to_owned(), url.to_owned())])
    }

    #[test]
    fn given_variables_hide_those_of_the_process_unless_they_inherit() {
        assert!(get("PATH").is_some());
        assert_eq!(with_url("a").with(|| get("PATH")), None);
        assert_eq!(with_url("a").inheriting().with(|| get("PATH")), get("PATH"));
        assert_eq!(with_url("").inheriting().with(|| get("QUORATE_URL")), None);
    }

    #[tokio::test]
    async fn concurrent_scopes_keep_their_own_variables() {
        let read = async || {
            tokio::task::yield_now().await;
            text("QUORATE_URL").unwrap()
        };
        let (one, other) = tokio::join!(with_url("a").scope(read()), with_url("b").scope(read()));
        assert_eq!([one, other], ["a", "b"]);
    }
}
