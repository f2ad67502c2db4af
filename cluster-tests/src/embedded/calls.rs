//! `embedded --load`: the quorate side of `bench hiqlite`, and the Rust side of `bench apis`.
//!
//! Reads are local, like hiqlite's cache reads, unless the line starts with `linearizable`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate::{Db, Node, Value};
use serde::Deserialize;
use tokio::time::Instant;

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

/// An operation of `benches/compare/apis.py`.
#[derive(Deserialize)]
struct Operation {
    name: String,
    data: Vec<Vec<String>>,
    pipelines: Vec<Vec<Vec<String>>>,
}

/// Runs `MILLISECONDS FILE`, and returns the microseconds for a pipeline of each operation as JSON.
async fn time_operations(db: &Db, words: &str) -> Result<String, Box<dyn std::error::Error>> {
    let (millis, file) = words.split_once(' ').ok_or("the file is missing")?;
    let time = Duration::from_millis(millis.parse()?);
    let call = |words: &Vec<String>| db.call::<Value>(words).into_future();
    let mut figures = BTreeMap::new();
    for operation in serde_json::from_slice::<Vec<Operation>>(&std::fs::read(file)?)? {
        for words in &operation.data {
            call(words).await?;
        }
        let (start, mut turns) = (Instant::now(), 0_u32);
        for pipeline in operation.pipelines.iter().cycle().take_while(|_| start.elapsed() < time) {
            try_join_all(pipeline.iter().map(call)).await?;
            turns += 1;
        }
        figures.insert(operation.name, start.elapsed().as_secs_f64() * 1e6 / f64::from(turns));
    }
    Ok(serde_json::to_string(&figures)?)
}

/// Runs each line of standard input as a workload and prints its result.
pub(super) async fn serve(node: &Node) -> Outcome {
    let mut lines = load::lines();
    while let Some(line) = lines.recv().await {
        if let Some(words) = line.strip_prefix("operations ") {
            let figures = time_operations(&node.db(), words).await;
            println!("{}", figures.map_err(|error| Failure::new(error.to_string()))?);
            continue;
        }
        let (db, words) = match line.strip_prefix("linearizable ") {
            Some(rest) => (node.db(), rest),
            None => (node.db().local(), line.as_str()),
        };
        let outcome = load::run(&db, words).await.map_err(Failure::new)?;
        println!("{outcome}");
    }
    Ok(())
}
