#!/usr/bin/env bash
# Answers the questions of an operator from the page alone, in Chromium, against three real nodes in trouble.
# With --scenes it takes pictures of up to 30 nodes instead, and measures what the page costs (page/scenes.mjs).
# Owns: the package under target/page, and the start of the nodes. Does not own: the questions (page/questions.mjs).
# Invariant: without a browser it fails.
set -u
root=$(cd "$(dirname "$0")/.." && pwd)
usage="usage: run-page [--release] [--shots FOLDER | --scenes FOLDER]"

profile=() folder=debug shots=() scenes=
while (($#)); do
  case $1 in
    --release) profile=(--release) folder=release ;;
    --shots) shots=("$(realpath "${2:?$usage}")") && shift ;;
    --scenes) scenes=$(realpath "${2:?$usage}") && shift ;;
    *) echo "$usage" >&2; exit 2 ;;
  esac
  shift
done
if [[ -z ${QUORATE_TEST_WITH:-} ]]; then
  cd "$root" && cargo build --quiet --workspace "${profile[@]}" || exit 1
  QUORATE_TEST_WITH=${CARGO_TARGET_DIR:-$root/target}/$folder/cluster-tests
fi
source "$root/cluster-tests/install-node.sh"
here=$root/cluster-tests/page
cache=${CARGO_TARGET_DIR:-$root/target}/page
install_node "$cache" "$here/package.json" "$here"/*.mjs
cd "$cache" || exit 1
[[ -z $scenes ]] || exec timeout 900 node scenes.mjs "${QUORATE_BIN:-${QUORATE_TEST_WITH%/*}/quorate}" "$scenes"
exec timeout 400 "$QUORATE_TEST_WITH" with --nodes 3 --config "$here/cluster.toml" -- node questions.mjs "${shots[@]}"
