# Installs quorate as its users do, in folders outside the checkout, and runs the first examples of the manual there: the npm
# tarballs with Colyseus as ESM, CommonJS and TypeScript, the library from a git URL, and the program from a git URL. `game`, which
# runs only when it is named, builds a copy of the Rust game and plays it in Chromium (game/play.mjs).
# Owns: the packages, the git repository, and what makes an example a program that ends. Does not own: the examples. Invariant: an
# example runs as its page has it, from the files that git knows or would add, as they are.
options="[esm|cjs|ts|rust|game|program]..."

words=()
for argument in "$@"; do
  case $argument in
    esm | cjs | ts | rust | game | program) words+=("$argument") ;;
    *) usage "$options" ;;
  esac
done
((${#words[@]})) || words=(esm cjs ts rust program)
export CARGO_TARGET_DIR=$target
unset NAPI_RS_NATIVE_LIBRARY_PATH

place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
export QUORATE_RENDEZVOUS=$place/meeting

# Gives the first block of a language in a page: example LANGUAGE PAGE.
example() {
  awk -v fence="\`\`\`$1" '$0 == "```" && inside { exit } inside { print } $0 == fence { inside = 1 }' "$root/$2"
}

# Makes an empty folder a game with the tarballs installed, and the example a game that plays a moment.
game() {
  (cd "$root/bindings/node" && npm run --silent pack -- "$addon")
  mkdir "$place/game" && cd "$place/game"
  echo '{ "private": true }' >package.json
  npm install --no-audit --no-fund --loglevel=error "$root"/bindings/node/npm/*.tgz @colyseus/core@^0.18 @colyseus/schema@^5 \
    @colyseus/ws-transport@^0.18 typescript @types/node @types/debug @types/express
  example js bindings/node/README.md >example.mjs
  cat >>example.mjs <<'END'
import { matchMaker } from "@colyseus/core";
await matchMaker.presence.set("greeting", "hello");
console.log("it says", await matchMaker.presence.get("greeting"));
await server.gracefullyShutdown();
END
}

# Runs a file of the game, which must use the addon and end by itself.
play() {
  PORT=0 timeout 60 node "$1" >out 2>&1 || { cat out; return 1; }
  cat out
  grep -q "^it says hello$" out && ! grep -q "QuorateWarning" out
}

esm() {
  cd "$place/game" && play example.mjs
}

# The same with `require`, which knows no `await` outside of functions.
cjs() {
  cd "$place/game"
  local imports='s/^import \(.*\) from \(".*"\);$/const \1 = require(\2);/'
  { echo "(async () => {" && sed "$imports" example.mjs && echo "})();"; } >example.cjs
  play example.cjs
}

ts() {
  cd "$place/game"
  cp example.mjs typed.mts
  echo 'import quorate from "quorate"; new quorate.ClusterPresence();' >default.mts
  echo 'import all = require("quorate"); import quorate, { Node } from "quorate"; new all.Node(new quorate.ClusterPresence()) satisfies Node;' >all.cts
  npx tsc --strict --module nodenext --target es2022 --outDir typed typed.mts default.mts all.cts
  play typed/typed.mjs
}

# Makes the files as they are a git repository of one commit, which is the same for the same files.
repository() {
  local repository=$CARGO_TARGET_DIR/install/quorate
  rm -rf "$repository" && mkdir -p "$repository"
  (cd "$root" && git ls-files -z --cached --others --exclude-standard | tar --null --ignore-failed-read -T - -c) | tar -x -C "$repository"
  cd "$repository"
  export GIT_AUTHOR_DATE="2000-01-01T00:00:00Z" GIT_COMMITTER_DATE="2000-01-01T00:00:00Z"
  git init --quiet && git add --all --force
  git -c user.name=test -c user.email=test@localhost commit --quiet --message "The files as they are"
}

rust() {
  mkdir "$place/crate" && cd "$place/crate"
  cargo init --quiet --name example
  # The versions that are tested.
  cp "$root/Cargo.lock" .
  cargo add --quiet --git "file://$CARGO_TARGET_DIR/install/quorate" quorate --no-default-features
  cargo add --quiet tokio --features macros,rt-multi-thread
  example rust,no_run docs/embed/rust.md >src/main.rs
  test "$(wc -l <src/main.rs)" -le 12
  export CARGO_PROFILE_DEV_DEBUG=false
  cargo run
  # The state has outlived the first process.
  cargo run | grep '^visit 2,'
}

# The game is no member of the workspace, so its format, lints and tests are checked here too.
rust_game() {
  cp -r "$root/examples/four-in-a-row" "$place/rust-game" && cd "$place/rust-game"
  cp "$root/Cargo.lock" "$root/rustfmt.toml" .
  sed -i "s|path = \"\.\./\.\.[^\"]*\"|git = \"file://$CARGO_TARGET_DIR/install/quorate\"|" Cargo.toml
  export CARGO_PROFILE_DEV_DEBUG=false
  cargo fmt --check
  cargo test
  cargo build
  cargo clippy --all-targets -- -D warnings
  mirror page cluster-tests/walkthroughs/page/package.json cluster-tests/walkthroughs/game
  timeout 300 node cluster-tests/walkthroughs/game/play.mjs "$target/debug/four-in-a-row"
}

program() {
  cargo install --debug --locked --root "$place/program" --git "file://$CARGO_TARGET_DIR/install/quorate" quorate
  "$place/program/bin/quorate" serve --resp 127.0.0.1:0 --http 127.0.0.1:0 >"$place/said" 2>&1 &
  local process=$! tries=0
  until grep ready "$place/said" || ((tries++ == 300)); do sleep 0.1; done
  kill "$process" && wait "$process"
  cat "$place/said"
  ((tries <= 300))
}

check() { # check <function> <what it shows>
  local begin=$SECONDS code
  (set -e; "$1") >"$place/log" 2>&1 </dev/null
  code=$?
  if ((code == 0)); then
    echo "ok      $2 ($((SECONDS - begin)) s)"
    passed=$((passed + 1))
  else
    echo "FAILED  $2: exit code $code"
    sed 's/^/        /' "$place/log"
    failed=$((failed + 1))
  fi
}

asked() { [[ " ${words[*]} " == *" $1 "* ]]; }

# `set -e` does nothing in a function that is called as a condition.
if asked esm || asked cjs || asked ts; then
  check game "the tarballs are packed, and installed beside Colyseus"
  if asked esm; then check esm "the Colyseus example as ESM"; fi
  if asked cjs; then check cjs "the Colyseus example as CommonJS"; fi
  if asked ts; then check ts "the Colyseus example as TypeScript, with tsc --strict"; fi
fi
if asked rust || asked game || asked program; then
  check repository "the files are a git repository"
  if asked rust; then check rust "the Rust example, with the library from a git URL"; fi
  if asked game; then check rust_game "the Rust game, played over two processes in Chromium"; fi
  if asked program; then check program "the program, installed from a git URL, is ready"; fi
fi
conclude
