//! Plants known bugs in a copy of the sources, and counts how many seeds the simulator needs to
//! catch each.
//!
//! The original sources are never modified. An edit that does not match exactly once is an error.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use clap::Args;
use serde::Deserialize;

use crate::harness::failure::{Failure, Outcome, ensure};

/// Relative to the repository root.
const LIST_PATH: &str = "cluster-tests/sim/mutants/mutants.toml";
const SCENARIOS_DIR: &str = "cluster-tests/sim/scenarios";
/// The module added to the lowest crate of the copy, to select the active mutant.
const SELECTOR_PATH: &str = "cluster-tests/sim/mutants/awake.rs";

/// Plants known bugs in a copy of the sources, and counts how many seeds it takes to catch each.
#[derive(Debug, Args)]
pub struct MutantsArgs {
    /// Only check that each edit applies
    #[arg(long)]
    apply_only: bool,
    /// Only these mutants, by name
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// How many seeds each mutant may take
    #[arg(long, default_value_t = 400)]
    seeds_max: u64,
    /// Virtual seconds of each seed
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// How many seeds run at a time
    #[arg(long, default_value_t = 4)]
    jobs: usize,
    /// The profile with which the copy is built; `release` means `sim`, which has assertions
    #[arg(long, default_value = "sim", value_parser = ["sim", "dev", "release"])]
    profile: String,
    /// The repository root
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/.."))]
    sources: PathBuf,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct MutantList {
    mutant: Vec<Mutant>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Mutant {
    name: String,
    what: String,
    like: String,
    /// A file in `scenarios` that is tried before the seeds, for a bug that they rarely reach.
    scenario: Option<String>,
    /// The same for a plan of `sim --restarts`.
    plan: Option<String>,
    /// Full name, without its crate, of a library test that catches a bug in code that the simulator does not run.
    test: Option<String>,
    /// Whether to run the seeds with `--fleet`.
    #[serde(default)]
    fleet: bool,
    /// Whether to run the seeds with `--light`.
    #[serde(default)]
    light: bool,
    /// Whether to run the seeds with `--restarts`.
    #[serde(default)]
    restarts: bool,
    edit: Vec<Edit>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Edit {
    file: String,
    find: String,
    put: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Detection {
    /// Number of seeds tried, including the failing one.
    seeds: u64,
    seed: u64,
    /// The first line of the finding.
    finding: String,
}

#[expect(clippy::print_stdout, reason = "a tool for a terminal")]
/// Runs the tool.
///
/// # Errors
/// Fails if an edit does not apply, the copy does not build, or a mutant escapes.
pub fn run(args: &MutantsArgs) -> Outcome {
    let list = read_list(&args.sources)?;
    let copy = args.sources.join("target/mutants");
    plant_all(&args.sources, &copy, &list)?;
    let edits: usize = list.mutant.iter().map(|mutant| mutant.edit.len()).sum();
    println!("{} mutants, {edits} edits: each finds its place", list.mutant.len());
    if args.apply_only {
        return Ok(());
    }
    let chosen = choose(&list, &args.only)?;
    let (profile, folder) = if args.profile == "dev" { ("dev", "debug") } else { ("sim", "sim") };
    share_builds(&args.sources, &copy)?;
    build(&copy, profile)?;
    let program = copy.join("target").join(folder).join("cluster-tests");
    let mut escaped = Vec::new();
    let mut table = String::from("| mutant | seeds | caught by |\n|---|---:|---|\n");
    for mutant in chosen {
        let caught = match &mutant.test {
            Some(test) => catch_by_test(&copy, &mutant.name, test)?,
            None => catch(&program, mutant, args)?,
        };
        let escape = || (format!("> {}", args.seeds_max), "ESCAPED".to_owned());
        let (seeds, finding) = caught.clone().unwrap_or_else(escape);
        println!("figure: mutant {}: seeds {seeds}, {finding}", mutant.name);
        if caught.is_none() {
            escaped.push(mutant.name.clone());
        }
        let Mutant { name, what, like, .. } = mutant;
        let _infallible = writeln!(table, "| `{name}`: {what} ({like}) | {seeds} | {finding} |");
    }
    println!("{table}");
    if escaped.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!("not caught: {}", escaped.join(", "))))
}

fn read_list(sources: &Path) -> Outcome<MutantList> {
    let text = std::fs::read_to_string(sources.join(LIST_PATH))?;
    let list: MutantList =
        toml::from_str(&text).map_err(|error| Failure::new(format!("{LIST_PATH}: {error}")))?;
    let mut names = BTreeSet::new();
    match list.mutant.iter().find(|mutant| !names.insert(&mutant.name)) {
        Some(duplicate) => {
            Err(Failure::new(format!("{LIST_PATH}: '{}' stands there twice", duplicate.name)))
        }
        None => Ok(list),
    }
}

fn choose<'a>(list: &'a MutantList, only: &[String]) -> Outcome<Vec<&'a Mutant>> {
    let known = |name: &&String| list.mutant.iter().any(|mutant| mutant.name == **name);
    if let Some(unknown) = only.iter().find(|name| !known(name)) {
        return Err(Failure::new(format!("{LIST_PATH} knows no mutant '{unknown}'")));
    }
    let is_chosen = |mutant: &&Mutant| only.is_empty() || only.contains(&mutant.name);
    Ok(list.mutant.iter().filter(is_chosen).collect())
}

/// Copies all files that git does not ignore and applies the edits. Unchanged files are not
/// rewritten, which keeps rebuilds fast.
fn plant_all(sources: &Path, copy: &Path, list: &MutantList) -> Outcome {
    let mut git = Command::new("git");
    git.current_dir(sources).args(["ls-files", "--cached", "--others", "--exclude-standard"]);
    let output = git.output()?;
    let names = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() || names.is_empty() {
        return Err(Failure::new("git does not tell which files there are"));
    }
    let edited: BTreeSet<&str> =
        list.mutant.iter().flat_map(|mutant| &mutant.edit).map(|edit| edit.file.as_str()).collect();
    let mut missing = edited.clone();
    for name in names.lines().filter(|name| sources.join(name).is_file()) {
        let mut bytes = std::fs::read(sources.join(name))?;
        if edited.contains(name) {
            missing.remove(name);
            bytes = plant(name, String::from_utf8_lossy(&bytes).into_owned(), list)?.into_bytes();
        }
        if name == "src/base/lib.rs" {
            bytes.extend_from_slice(b"\n#[allow(missing_docs)]\npub mod mutants;\n");
        }
        write_if_changed(&copy.join(name), &bytes)?;
    }
    if let Some(file) = missing.first() {
        return Err(Failure::new(format!("{LIST_PATH} names the file {file}, which is not there")));
    }
    write_if_changed(
        &copy.join("src/base/mutants.rs"),
        &std::fs::read(sources.join(SELECTOR_PATH))?,
    )
}

/// Applies all edits for one file.
fn plant(file: &str, text: String, list: &MutantList) -> Outcome<String> {
    let original = text.clone();
    let mut text = text;
    for mutant in &list.mutant {
        for edit in mutant.edit.iter().filter(|edit| edit.file == file) {
            let (before, after) =
                (original.matches(&edit.find).count(), text.matches(&edit.find).count());
            if (before, after) != (1, 1) {
                return Err(Failure::new(format!(
                    "mutant '{}': its place is to be found once in {file}, and is found {before} times ({after} after \
                     the mutants before it)",
                    mutant.name
                )));
            }
            text = text.replacen(&edit.find, edit.put.trim_start_matches('\n'), 1);
        }
    }
    Ok(text)
}

fn write_if_changed(path: &Path, bytes: &[u8]) -> Outcome {
    if std::fs::read(path).is_ok_and(|current| current == bytes) {
        return Ok(());
    }
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    Ok(std::fs::write(path, bytes)?)
}

/// Returns a cargo command for the copy. It needs its own target folder, or cargo would mistake its
/// artifacts for those of the original.
fn cargo_in(copy: &Path, active: Option<&str>) -> Command {
    let mut cargo = mutant_command(Path::new("cargo"), active);
    cargo.current_dir(copy).env("CARGO_TARGET_DIR", "target").env("CARGO_INCREMENTAL", "0");
    cargo
}

/// Gives the copy the original's builds, once, so that it compiles no dependency.
fn share_builds(sources: &Path, copy: &Path) -> Outcome {
    for folder in ["sim", "debug"] {
        let (from, to) = (sources.join("target").join(folder), copy.join("target").join(folder));
        if !from.exists() || to.exists() {
            continue;
        }
        std::fs::create_dir_all(&to)?;
        let mut cp = Command::new("cp");
        cp.arg("-a").arg(from.join("build")).arg(&to);
        ensure(cp.status()?.success(), || format!("cannot copy {}", from.display()))?;
        for root in ["src/base/lib.rs", "cluster-tests/src/lib.rs"] {
            // Writing the file makes it newer than the build.
            std::fs::write(copy.join(root), std::fs::read(copy.join(root))?)?;
        }
    }
    Ok(())
}

/// Builds the `cluster-tests` program of the copy.
fn build(copy: &Path, profile: &str) -> Outcome {
    let mut cargo = cargo_in(copy, None);
    cargo.args(["build", "--locked", "--workspace", "--bin", "cluster-tests"]);
    let status = cargo.args(["--profile", profile]).status()?;
    ensure(status.success(), || "the copy with the mutants does not build".to_owned())
}

/// Tries the mutant's scenario, then seeds. Returns the seed count and the finding. Fails if the
/// same run also fails without the mutant.
fn catch(program: &Path, mutant: &Mutant, args: &MutantsArgs) -> Outcome<Option<(String, String)>> {
    let baseline_failure = |label: String, finding: String| {
        Err(Failure::new(format!("with no mutant awake {label} fails: {finding}")))
    };
    let scenario = mutant
        .scenario
        .as_ref()
        .map(|it| (it, "--scenario", args.sources.join(SCENARIOS_DIR).join(it)));
    let plan = mutant.plan.as_ref().map(|it| (it, "--plan", it.into()));
    if let Some((name, flag, file)) = scenario.or(plan) {
        if let Some(finding) = try_scenario(program, None, flag, &file)? {
            return baseline_failure(name.clone(), finding);
        }
        if let Some(finding) = try_scenario(program, Some(&mutant.name), flag, &file)? {
            return Ok(Some(("0".to_owned(), finding)));
        }
    }
    let Some(caught) = search_seeds(program, mutant, args)? else { return Ok(None) };
    match try_seed(program, None, caught.seed, args.seconds, mutant)? {
        Some(finding) => baseline_failure(format!("seed {}", caught.seed), finding),
        None => Ok(Some((caught.seeds.to_string(), caught.finding))),
    }
}

/// Like [`catch`], but runs a library test, which must pass without the mutant.
fn catch_by_test(copy: &Path, mutant: &str, test: &str) -> Outcome<Option<(String, String)>> {
    let run = |active: Option<&str>| -> Outcome<String> {
        let mut cargo = cargo_in(copy, active);
        cargo.stderr(Stdio::inherit());
        let command = cargo.args([
            "test",
            "--workspace",
            "--locked",
            "--lib",
            "--",
            "--include-ignored",
            "--exact",
            test,
        ]);
        Ok(String::from_utf8_lossy(&command.output()?.stdout).into_owned())
    };
    if !run(None)?.contains(&format!("test {test} ... ok")) {
        return Err(Failure::new(format!("with no mutant awake the test {test} does not pass")));
    }
    let is_caught = run(Some(mutant))?.contains(&format!("test {test} ... FAILED"));
    Ok(is_caught.then(|| ("-".to_owned(), format!("test `{test}`"))))
}

/// Runs seeds in parallel and returns the lowest one that fails.
fn search_seeds(program: &Path, mutant: &Mutant, args: &MutantsArgs) -> Outcome<Option<Detection>> {
    let (next, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let search = || -> Outcome<Option<Detection>> {
        loop {
            let offset = next.fetch_add(1, Ordering::SeqCst);
            if offset >= args.seeds_max || is_over.load(Ordering::SeqCst) {
                return Ok(None);
            }
            let seed = args.from + offset;
            let active = Some(mutant.name.as_str());
            if let Some(finding) = try_seed(program, active, seed, args.seconds, mutant)? {
                is_over.store(true, Ordering::SeqCst);
                return Ok(Some(Detection { seeds: offset + 1, seed, finding }));
            }
        }
    };
    let results: Vec<Outcome<Option<Detection>>> = std::thread::scope(|scope| {
        let searches: Vec<_> = (0..args.jobs.max(1)).map(|_| scope.spawn(search)).collect();
        let panicked = || Err(Failure::new("a search panicked"));
        searches.into_iter().map(|search| search.join().unwrap_or_else(|_| panicked())).collect()
    });
    let mut first: Option<Detection> = None;
    for caught in results {
        if let Some(caught) = caught?
            && first.as_ref().is_none_or(|first| caught.seeds < first.seeds)
        {
            first = Some(caught);
        }
    }
    Ok(first)
}

/// Returns a command that runs `program` with the given mutant active, or with none.
fn mutant_command(program: &Path, active: Option<&str>) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).env_remove("QUORATE_MUTANT");
    command.envs(active.map(|name| ("QUORATE_MUTANT", name)));
    command
}

/// Runs a scenario or a plan, and returns its first finding, if any.
fn try_scenario(
    program: &Path,
    active: Option<&str>,
    flag: &str,
    file: &Path,
) -> Outcome<Option<String>> {
    #[derive(Deserialize)]
    struct Report {
        findings: Vec<String>,
    }
    let output = mutant_command(program, active).args(["sim-seed", flag]).arg(file).output()?;
    Ok(match serde_json::from_slice::<Report>(&output.stdout) {
        Ok(report) => report.findings.first().map(|first| finding(first)),
        Err(_) => Some(finding(&String::from_utf8_lossy(&output.stderr))),
    })
}

/// Runs one seed and returns its first finding, if any.
fn try_seed(
    program: &Path,
    active: Option<&str>,
    seed: u64,
    seconds: u64,
    mutant: &Mutant,
) -> Outcome<Option<String>> {
    let mut replay = mutant_command(program, active);
    replay.args(["sim", "--jobs", "1", "--seeds", &format!("{seed}..{}", seed + 1)]);
    replay.args(mutant.fleet.then_some("--fleet")).args(mutant.light.then_some("--light"));
    if mutant.restarts {
        replay.arg("--restarts");
    } else {
        replay.args(["--seconds", &seconds.to_string()]);
    }
    let output = replay.output()?;
    if output.status.success() {
        return Ok(None);
    }
    let text =
        [String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr)].concat();
    Ok(Some(finding(&text)))
}

/// Extracts the first finding, or else the last line, from `sim` output for use in a table cell.
fn finding(text: &str) -> String {
    let first = text.lines().skip_while(|line| !line.starts_with("FAILED")).nth(1);
    let summary = first.or_else(|| text.lines().rev().find(|line| !line.trim().is_empty()));
    let summary = summary.unwrap_or("ended without a word").trim().replace('|', "/");
    summary.chars().take(160).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutant_finds_its_place() {
        let sources = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
        let list = read_list(sources).unwrap();
        assert!(list.mutant.len() >= 15, "{} mutants", list.mutant.len());
        for file in list.mutant.iter().flat_map(|mutant| &mutant.edit).map(|edit| &edit.file) {
            let text = std::fs::read_to_string(sources.join(file)).unwrap();
            let planted = plant(file, text.clone(), &list).unwrap();
            assert!(planted != text, "{file}");
            assert!(!text.contains("crate::mutants::"), "{file} holds a mutant itself");
        }
    }

    #[test]
    fn the_table_names_what_caught_a_mutant() {
        let output = "FAILED: cluster-tests replay --seed 8\n  at 60.181 s: linearizable: a | b\n    client 0\nfigure: seeds: 1\n";
        assert_eq!(finding(output), "at 60.181 s: linearizable: a / b");
        assert_eq!(finding("no such seed\n\n"), "no such seed");
        assert_eq!(finding(""), "ended without a word");
    }

    #[test]
    fn edit_must_match_exactly_once() {
        let edit = Edit { file: "f".into(), find: "gone".into(), put: "x".into() };
        let (name, what, like) = ("m".to_owned(), String::new(), String::new());
        let list = MutantList {
            mutant: vec![Mutant {
                name,
                what,
                like,
                scenario: None,
                plan: None,
                test: None,
                fleet: false,
                light: false,
                restarts: false,
                edit: vec![edit],
            }],
        };
        assert!(plant("f", "here".into(), &list).is_err());
        assert!(plant("f", "gone gone".into(), &list).is_err());
        assert_eq!(plant("f", "is gone".into(), &list).unwrap(), "is x");
    }
}
