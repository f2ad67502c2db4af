//! Smoke tests of the `sim` command. `just sim` runs the full set of seeds.

use std::process::{Command, Output};

fn sim(arguments: &[&str]) -> Output {
    let _guard = crate::CPU_LOCK.blocking_write();
    let mut command = Command::new(env!("CARGO_BIN_EXE_cluster-tests"));
    command.arg("sim").args(arguments).output().expect("the program runs")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn short_seeds_have_no_findings() {
    if crate::lacks_linux("the simulator") {
        return;
    }
    let output = sim(&["--seeds", "1..4", "--seconds", "4", "--jobs", "2"]);
    let text = text(&output);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("figure: seeds: 3 of 4 s, 0 with findings"), "{text}");
}

#[test]
fn seed_is_deterministic() {
    if crate::lacks_linux("the simulator") {
        return;
    }
    let output = sim(&["--seeds", "2..3", "--seconds", "4", "--jobs", "1", "--twice"]);
    let text = text(&output);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("figure: run twice: 1, 0 of them not equal"), "{text}");
}

#[test]
fn a_seed_that_takes_too_long_is_a_finding() {
    if crate::lacks_linux("the simulator") {
        return;
    }
    let output = sim(&["--seeds", "1..2", "--seconds", "4", "--patience", "0"]);
    assert!(!output.status.success());
    assert!(text(&output).contains("not done after 0ns"), "{}", text(&output));
}
