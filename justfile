# One line each; anything longer lives in .ci/run or in a test.

run *ARGS:
    cargo run --release -- {{ARGS}}

test *ARGS:
    cargo test --workspace {{ARGS}}

sim *ARGS:
    cluster-tests/run --release sim {{ARGS}}

replay SEED *ARGS:
    cluster-tests/run --release sim replay --seed {{SEED}} {{ARGS}}

mutants *ARGS:
    cluster-tests/run --release sim mutants {{ARGS}}

jepsen *ARGS:
    cargo run --release --package cluster-tests -- jepsen {{ARGS}}

soak HOURS *ARGS:
    cargo run --release --package cluster-tests -- jepsen soak --hours {{HOURS}} {{ARGS}}

failover *ARGS:
    cargo run --release --package cluster-tests -- scenario failover --kills 100 --kills-apart 100 --isolations 100 {{ARGS}}

ci:
    .ci/run

fix:
    cargo fmt --all && cargo clippy --all-targets --workspace --fix --allow-dirty --allow-staged
