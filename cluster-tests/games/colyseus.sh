# Plays Colyseus games of 0.15 to 0.18 whose processes are the cluster themselves. Each word runs a script of colyseus/, whose first
# lines say what it checks. Most have its name, and these do not:
#   play, oldest                           presence.mjs, on the newest and on the first version of each line
#   port                                   port.mjs and death.mjs, with RedisPresence at the Redis ports of three nodes
#   deploy, kill, kill-apart, freeze, cut  moving-load.mjs, with --rounds and --rooms
#   concurrent                             compare/concurrent/rounds.mjs, the seeded comparison with many players at once
#   upgrade                                upgrade.mjs and upgrade-rooms.mjs, beside the last release
#   shapes                                 bindings/node/test/shapes
#   play-cost, reliable-cost               the benchmarks in benches/play
#   matchmaking, rush                      those in benches/matchmaking
#   browser                                `compat demo`, in which a player in Chromium plays through a deploy
# Invariant: what cannot be installed or started fails; the redis-server beside which things are measured is the test's own.
options="[--redis] [--line 0.18|0.17|0.16|0.15|CORE+TRANSPORT]... [--rounds N] [--rooms N]
  [port|play|counts|seats|seats-faults|oldest|tools|death|reload|overload|moves|shapes|deploys|stalls|browser|deploy|kill|kill-apart|freeze|cut|saving|recreate|upgrade]...
  [compare|concurrent [-- --seeds N|FIRST-LAST]] [edits [-- OPTION...]] [waiting [-- SEED]] [play-cost [-- FLEET/GAME[:ROOMS]...]] [crashes [-- kill|container|cut [chromium]]] [reliable-cost]
  [matchmaking|rush [-- OPTION...]] [moves|deploys|stalls|tools [-- PART_OF_A_NAME]]"

words=() lines=() place=embedded rounds=2 rooms= wrapper=()
while (($#)); do
  case $1 in
    --redis) place=redis ;;
    --line) lines+=("${2:?$options}") && shift ;;
    --rounds) rounds=${2:?$options} && shift ;;
    --rooms) rooms=${2:?$options} && shift ;;
    port | play | counts | seats | seats-faults | oldest | tools | compare | concurrent | death | reload | overload) words+=("$1") ;;
    moves | shapes | deploys | stalls | browser | deploy | kill | kill-apart | freeze | cut | saving) words+=("$1") ;;
    edits | recreate | upgrade | waiting | play-cost | crashes | reliable-cost | matchmaking | rush) words+=("$1") ;;
    --) shift && break ;;
    *) usage "$options" ;;
  esac
  shift
done
((${#words[@]})) || words=(play counts seats oldest tools compare death reload)
((${#lines[@]})) || lines=(0.18 0.17 0.16 0.15)

[[ ${words[*]} == port ]] || command -v redis-server >/dev/null || { echo "redis-server is not installed" >&2; exit 1; }
[[ $place == redis || ${words[*]} == port ]] || use_addon

run() { # run <line> <seconds> <file> [word...]: the file is relative to games/colyseus
  local line=$1 seconds=$2 file=$3 output code
  shift 3
  echo "== Colyseus $line: $(basename "$file" .mjs)${1:+ $1}"
  output=$(mktemp)
  (
    mirror_colyseus "$line" bindings/node/test/shapes benches/{play,matchmaking} deploy
    [[ ! $file =~ ^(seats-faults|upgrade|upgrade-rooms)\.mjs$ ]] || add_last_release
    export QUORATE_TEST_COLYSEUS=$line
    exec "${wrapper[@]}" timeout "$seconds" node "cluster-tests/games/colyseus/$file" "$@"
  ) 2>&1 | tee "$output"
  code=${PIPESTATUS[0]}
  # The count of a play is its last line; one that ended before it has failed.
  if [[ $(tail -n 1 "$output") =~ ^([0-9]+)\ passed,\ ([0-9]+)\ failed$ ]]; then
    passed=$((passed + BASH_REMATCH[1])) failed=$((failed + BASH_REMATCH[2]))
  else
    echo "FAILED  ${file%.mjs} ended with $code before its count"
    failed=$((failed + 1))
  fi
  rm -f "$output"
}

# Prints the path of the addon of release 0.8.0.
released_addon() {
  [[ ${QUORATE_TEST_RELEASED_ADDON-} ]] && echo "$QUORATE_TEST_RELEASED_ADDON" && return
  local program
  program=$("$root/.ci/released" 5443e9fa) && echo "$program.node"
}

newest=${lines[0]} benches=../../../benches
for word in "${words[@]}"; do
  wrapper=()
  case $word in
    port)
      [[ $place == redis ]] && wrapper=("$tools" with --redis --) || wrapper=("$tools" with --)
      run 0.18 300 port.mjs
      wrapper=("$tools" with --config "$here/games/colyseus/bind.toml" --)
      [[ $place == redis ]] || run 0.18 300 death.mjs port
      ;;
    counts) for line in "${lines[@]}"; do [[ $place == redis || $line == 0.1[56]* ]] || run "$line" 300 counts.mjs; done ;;
    seats) for line in "${lines[@]}"; do [[ $place == redis || $line == 0.15* ]] || run "$line" 300 seats.mjs; done ;;
    seats-faults)
      released=$(released_addon) || exit 1
      wrapper=("$here/rig/network" enter)
      run "$newest" $((300 + 300 * rounds)) seats-faults.mjs "$released" "$rounds"
      ;;
    shapes) for line in "${lines[@]}"; do [[ $line == 0.1[56]* ]] || run "$line" 900 ../../../bindings/node/test/shapes/shapes.mjs; done ;;
    moves | deploys | stalls) for line in "${lines[@]}"; do [[ $line == 0.1[56]* ]] || run "$line" 1800 "$word.mjs" "$@"; done ;;
    waiting) for line in "${lines[@]}"; do [[ $line == 0.1[56]* ]] || run "$line" $((100 + 120 * rounds)) waiting.mjs "$rounds" "$@"; done ;;
    edits) run "$newest" 3600 edits.mjs "$@" ;;
    recreate) wrapper=("$here/rig/network" enter) && run "$newest" 300 recreate.mjs ;;
    upgrade)
      released=$(released_addon) || exit 1
      run "$newest" 1200 upgrade.mjs "$released"
      wrapper=(env "QUORATE_TEST_RELEASED_ADDON=$released")
      run "$newest" 600 upgrade-rooms.mjs
      ;;
    browser) if "$here/run" compat demo; then passed=$((passed + 1)); else failed=$((failed + 1)); fi ;;
    kill-apart | cut) wrapper=("$here/rig/network" enter) ;&
    deploy | kill | freeze) run "$newest" $((200 + 90 * rounds)) moving-load.mjs "$word" "$rounds" "${rooms:-100}" ;;
    overload) run "$newest" 900 overload.mjs ;;
    play-cost) wrapper=("$here/rig/network" enter) &&
      run "$newest" 3600 $benches/play/play-cost.mjs "$rounds" "$@" ;;
    crashes | reliable-cost)
      wrapper=("$here/rig/network" enter)
      [[ $word == crashes ]] || word=$benches/play/$word
      run "$newest" $((300 + 200 * rounds)) "$word.mjs" "$rounds" "$@"
      ;;
    matchmaking | rush) run "$newest" 7200 "$benches/matchmaking/$word.mjs" --rounds "$rounds" "$@" ;;
    saving) run "$newest" 200 saving.mjs ;;
    play) for line in "${lines[@]}"; do run "$line" 300 presence.mjs "$place"; done ;;
    # Each transport of 0.18 on npm needs a later core, and 0.17.1 does not load with its own dependencies.
    oldest) for line in 0.18.0+0.17.13 0.17.28+0.17.8 0.16.0+0.16.0 0.15.0+0.15.0; do run "$line" 300 presence.mjs "$place"; done ;;
    tools) [[ $place == redis ]] || run 0.18 600 tools.mjs "$@" ;;
    compare)
      manual=$root/docs/reference/colyseus-results.md
      for line in "${lines[@]}"; do
        [[ $place == redis ]] || run "$line" 1800 compare.mjs "$manual" "$@"
      done
      ;;
    concurrent)
      wrapper=("$here/rig/network" enter)
      for line in "${lines[@]}"; do [[ $line == 0.15* ]] || run "$line" 3600 compare/concurrent/rounds.mjs "$place" "$@"; done
      ;;
    death) run "$newest" 500 death.mjs "$place" ;;
    reload) [[ $place == redis ]] || run "$newest" 300 reload.mjs ;;
  esac
done
conclude
