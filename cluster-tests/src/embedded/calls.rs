//! `embedded --load`: the quorate side of `bench hiqlite`.
//!
//! Reads are local, like hiqlite's cache reads, unless the line starts with `linearizable`.

use quorate::{Db, Node};

use super::load::{self, Store};
use crate::harness::failure::{Failure, Outcome};

impl Store for Db {
    async fn write(&self, key: &str, value: &[u8]) -> Result<(), String> {
        self.set(key, value).await.map_err(|error| error.to_string())
    }

    async fn read(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
        self.get::<Vec<u8>>(key).await.map_err(|error| error.to_string())
    }
}

/// Runs each line of standard input as a workload and prints its result.
pub(super) async fn serve(node: &Node) -> Outcome {
    let mut lines = load::lines();
    while let Some(line) = lines.recv().await {
        let (db, words) = match line.strip_prefix("linearizable ") {
            Some(rest) => (node.db(), rest),
            None => (node.db().local(), line.as_str()),
        };
        let outcome = load::run(&db, words).await.map_err(Failure::new)?;
        println!("{outcome}");
    }
    Ok(())
}
