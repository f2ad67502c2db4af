//! Tests of the typed API through its public items.

mod builder;
mod calls;
mod commands;
mod messages;
mod release;
mod store;
mod tick;
mod traffic;
mod trial;

use std::time::Duration;

use crate::api::testing::Fleet;
use crate::api::{Db, Effect, Error, ErrorKind};
use crate::node::Config;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a fleet that runs until the test ends.
async fn cluster<const N: usize>(config: Config) -> [Db; N] {
    let fleet = Fleet::builder().config(config).start(N).await.unwrap();
    let dbs = std::array::from_fn(|machine| fleet.node(machine).db());
    quorate_base::task::spawn(async move {
        let _fleet = fleet;
        std::future::pending::<()>().await;
    });
    dbs
}

async fn nodes<const N: usize>() -> [Db; N] {
    cluster(Config::default()).await
}

fn failure<T: std::fmt::Debug>(result: Result<T, Error>) -> (ErrorKind, Effect) {
    let error = result.unwrap_err();
    (error.kind(), error.effect())
}
