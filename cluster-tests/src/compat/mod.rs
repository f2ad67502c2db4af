//! `compat NAME`: tests quorate with clients and programs written for Redis.
//!
//! `cargo test` runs the suites in this module. Suites that need Node.js or Python are in
//! the folders `redis`, `games`, `hosting` and `walkthroughs`. Where possible, a suite also runs on redis-server, which validates it.

pub mod driver;
pub mod light;
pub mod presence;
pub mod script;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use self::script::{Flavour, Target};
use crate::harness::failure::Outcome;
use crate::harness::figures;
use crate::harness::process::{exec_suite, until_signal};

/// The suites.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "With Node.js or Python: clients, discovery, dns, tracking, tls, colyseus, machines, hosts, socketio, twin, faulty-rooms, programs, embedded, migration, exact, page, demo, install, package"
)]
pub enum Compat {
    /// Runs script files against servers that already run
    Script {
        /// The addresses of the Redis ports, for connections A, B and so on
        #[arg(long, required = true, value_delimiter = ',', value_name = "IP:PORT")]
        address: Vec<SocketAddr>,
        /// The servers are redis-server, the reference
        #[arg(long)]
        redis: bool,
        /// The script files
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Runs suites on light nodes
    Light {
        /// Only these suites
        #[arg(value_enum, default_values = ["presence", "driver", "scripts"])]
        suites: Vec<light::Suite>,
    },
    /// A suite in Node.js or Python
    #[command(external_subcommand)]
    Other(Vec<OsString>),
}

impl Compat {
    /// Runs the suite.
    ///
    /// # Errors
    /// When a script cannot be read, or a suite cannot be started.
    pub async fn run(&self) -> Outcome<ExitCode> {
        let (address, redis, files) = match self {
            Self::Script { address, redis, files } => (address, *redis, files),
            Self::Light { suites } => return until_signal(light::run(suites)).await,
            Self::Other(words) => return exec_suite("compat", words),
        };
        let flavour = if redis { Flavour::Redis } else { Flavour::Quorate };
        let (target, mut failed) = (Target { flavour, nodes: address.clone(), first: 0 }, 0);
        for file in files {
            let name = file.display().to_string();
            let steps = script::run(&script::load(file)?, &target).await;
            let passed = steps.map(|count| figures::note(format!("{name}: {count} steps passed")));
            failed += figures::failed(&name, passed);
        }
        Ok(figures::exit_code(failed))
    }
}
