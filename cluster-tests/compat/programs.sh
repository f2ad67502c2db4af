#!/usr/bin/env bash
# Runs programs that deployments have on their Redis, with default options: on a redis-server, on one node, and on three nodes whose
# leader is killed. Prints a table, and for each failure the first reply that redis-server does not give.
# Owns: the program under test and the packages under target/programs. Does not own: the list of programs (programs/run.mjs).
# Invariant: a program that cannot be installed or started counts as failed, never as passed.
set -u
root=$(cd "$(dirname "$0")/.." && pwd)
usage="usage: run-programs [--release] [--on redis|one|three]... [word...]   (words choose programs by name)"

profile=() folder=debug words=()
while (($#)); do
  case $1 in
    --release) profile=(--release) folder=release ;;
    --on) words+=("--on" "${2:?$usage}") && shift ;;
    -*) echo "$usage" >&2; exit 2 ;;
    *) words+=("$1") ;;
  esac
  shift
done
if [[ -z ${QUORATE_TEST_WITH:-} ]]; then
  cd "$root" && cargo build --quiet --workspace "${profile[@]}" || exit 1
  QUORATE_TEST_WITH=${CARGO_TARGET_DIR:-$root/target}/$folder/cluster-tests
fi
export QUORATE_TEST_WITH
source "$root/cluster-tests/programs/install.sh"
exec node run.mjs "${words[@]}"
