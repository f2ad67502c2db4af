//! Runs every script of `cluster-tests/redis/scripts` on every target, one test for each script and
//! target.
//!
//! Tests are named `target::script`. Name filters, `--exact` and `--list` work as in libtest.
//! Targets that this machine lacks are reported as left out.
#![expect(clippy::print_stdout, reason = "this is a test program; its output is its result")]

use std::net::SocketAddr;
use std::process::ExitCode;

use cluster_tests::compat::script::{self, Flavour, Script, Target};
use cluster_tests::harness::client::Client;
use cluster_tests::harness::failure::Outcome;
use cluster_tests::harness::process::{Cluster, RedisServer, redis_server};
use cluster_tests::harness::reply::Reply;

/// Lower bound on the total number of steps, to catch a script that went missing.
const STEPS_MIN: usize = 3000;

/// The scripts to run on one target, each with the name of its test.
type Selected<'a> = Vec<(String, &'a Script)>;
/// The name of each test, and the number of its steps if it has passed.
type Outcomes = Vec<(String, Outcome<usize>)>;

/// The test selection from the command line.
struct TestFilter {
    patterns: Vec<String>,
    exact: bool,
    list: bool,
}

impl TestFilter {
    fn from_arguments() -> Self {
        let mut filter = Self { patterns: Vec::new(), exact: false, list: false };
        let mut arguments = std::env::args().skip(1);
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--exact" => filter.exact = true,
                "--list" => filter.list = true,
                "--test-threads" | "--format" | "--color" | "--skip" => drop(arguments.next()),
                word if word.starts_with('-') => {}
                word => filter.patterns.push(word.to_owned()),
            }
        }
        filter
    }

    fn matches(&self, name: &str) -> bool {
        let is_match =
            |word: &String| if self.exact { name == word } else { name.contains(word.as_str()) };
        self.patterns.is_empty() || self.patterns.iter().any(is_match)
    }
}

struct Report {
    filter: TestFilter,
    passed: usize,
    failed: Vec<String>,
    filtered_out: usize,
}

impl Report {
    fn select<'a>(&mut self, target: &str, scripts: &[&'a Script]) -> Selected<'a> {
        let mut selected = Vec::new();
        for script in scripts {
            let name = format!("{target}::{}", script.name);
            if !self.filter.matches(&name) {
                self.filtered_out += 1;
            } else if self.filter.list {
                println!("{name}: test");
            } else {
                selected.push((name, *script));
            }
        }
        selected
    }

    fn add(&mut self, name: &str, outcome: &Outcome<usize>) {
        match outcome {
            Ok(_) => {
                self.passed += 1;
                println!("test {name} ... ok");
            }
            Err(failure) => {
                println!("test {name} ... FAILED\n    {failure}");
                self.failed.push(name.to_owned());
            }
        }
    }

    fn finish(&self) -> ExitCode {
        if self.filter.list {
            return ExitCode::SUCCESS;
        }
        let verdict = if self.failed.is_empty() { "ok" } else { "FAILED" };
        println!(
            "\ntest result: {verdict}. {} passed; {} failed; 0 ignored; 0 measured; {} filtered out\n",
            self.passed,
            self.failed.len(),
            self.filtered_out
        );
        if self.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

fn on_keyspace(report: &mut Report, scripts: &[&Script]) {
    let scripts: Vec<&Script> =
        scripts.iter().copied().filter(|script| script.on_keyspace).collect();
    for (name, script) in report.select("keyspace", &scripts) {
        report.add(&name, &script::run_on_keyspace(script));
    }
}

async fn on_redis(selected: Selected<'_>) -> Outcomes {
    if selected.is_empty() {
        return Vec::new();
    }
    let Some(program) = redis_server() else {
        println!(
            "left out: {} scripts on the reference, because no redis-server is in the search path",
            selected.len()
        );
        return Vec::new();
    };
    let server = match RedisServer::start(&program).await {
        Ok(server) => server,
        Err(failure) => return vec![("redis".to_owned(), Err(failure))],
    };
    let target = Target { flavour: Flavour::Redis, nodes: vec![server.address], first: 0 };
    let mut outcomes = Vec::new();
    for (name, script) in selected {
        match obstacle(server.address, script).await {
            Ok(None) => outcomes.push((name, script::run(script, &target).await)),
            Ok(Some(it)) => println!("left out: {name}, because this redis-server {it}"),
            Err(failure) => outcomes.push((name, Err(failure))),
        }
    }
    outcomes
}

/// Says why the redis-server at `address` is no reference for `script`, if it is none.
async fn obstacle(address: SocketAddr, script: &Script) -> Outcome<Option<String>> {
    let mut client = Client::connect(address).await?;
    let Some(command) = &script.needs else {
        let info = client.ask("INFO server").await?;
        let info = String::from_utf8_lossy(info.bytes().unwrap_or_default());
        return Ok((!info.contains("redis_version:7.0.")).then(|| "is not 7.0".to_owned()));
    };
    let reply = client.ask(&format!("COMMAND INFO {command}")).await?;
    let is_known = matches!(reply.elements(), Some([Reply::Array(_)]));
    Ok((!is_known).then(|| format!("has no {command}")))
}

/// Runs the scripts on Redis, and through each of three nodes on separate clusters. The runs are
/// concurrent because they mostly wait. In the quick tier, unless tests are named, each node gets a
/// third.
async fn on_servers(report: &mut Report, scripts: &[&Script]) {
    let redis = report.select("redis", scripts);
    let is_quick = std::env::var_os("QUICK_TESTS").is_some_and(|value| value == "1")
        && report.filter.patterns.is_empty();
    let [one, two, three] = [1, 2, 3].map(|node| {
        let (skip, step) = if is_quick { (node - 1, 3) } else { (0, 1) };
        let share: Vec<_> = scripts.iter().copied().skip(skip).step_by(step).collect();
        report.select(&format!("cluster::node{node}"), &share)
    });
    let (redis, one, two, three) = tokio::join!(
        on_redis(redis),
        through_node(0, one),
        through_node(1, two),
        through_node(2, three)
    );
    for (name, outcome) in [redis, one, two, three].into_iter().flatten() {
        report.add(&name, &outcome);
    }
}

async fn through_node(first: usize, selected: Selected<'_>) -> Outcomes {
    if selected.is_empty() {
        return Vec::new();
    }
    let cluster = match Cluster::start(3).await {
        Ok(cluster) => cluster,
        Err(failure) => return vec![("cluster".to_owned(), Err(failure))],
    };
    let target = Target { flavour: Flavour::Quorate, nodes: cluster.resp(), first };
    let mut outcomes = Vec::new();
    for (name, script) in selected {
        outcomes.push((name, script::run(script, &target).await));
    }
    outcomes
}

fn main() -> ExitCode {
    let mut report = Report {
        filter: TestFilter::from_arguments(),
        passed: 0,
        failed: Vec::new(),
        filtered_out: 0,
    };
    let scripts = match script::load_all(&script::folder()) {
        Ok(scripts) => scripts,
        Err(failure) => {
            println!("{failure}");
            return ExitCode::FAILURE;
        }
    };
    let steps: usize = scripts.iter().map(|script| script.steps.len()).sum();
    if steps < STEPS_MIN {
        println!("the scripts hold {steps} steps, but {STEPS_MIN} are known: is one missing?");
        return ExitCode::FAILURE;
    }
    let scripts: Vec<&Script> = scripts.iter().collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let Ok(runtime) = runtime else {
        println!("no runtime");
        return ExitCode::FAILURE;
    };
    runtime.block_on(async {
        on_keyspace(&mut report, &scripts);
        on_servers(&mut report, &scripts).await;
    });
    report.finish()
}
