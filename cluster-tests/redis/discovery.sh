# Kills the node that a Redis client uses, for good and under load, once for each client in its Sentinel and its cluster mode, and tells
# how long the client was without an answer. --redis does the same beside it with a real Redis that fails over.
# Owns: which clients in which modes, and the table at the end. Does not own: the counting and its verdict (clients/counting.mjs).
# Invariant: a lost or doubled increment fails, and so does a client that finds no other node.
options="[--redis] [--rounds N] [word...]   (words choose clients by name)"

servers=(quorate) rounds=1 words=()
while (($#)); do
  case $1 in
    --redis) servers=(quorate redis) ;;
    --rounds) rounds=${2:?$options} && shift ;;
    -*) usage "$options" ;;
    *) words+=("$1") ;;
  esac
  shift
done
install_clients

lines=$(mktemp)
trap 'rm -f "$lines"' EXIT
kill_under() { # kill_under <server> <mode> <name> <command...>: one fresh set of servers, one kill
  local server=$1 mode=$2 name=$3 output with
  shift 3
  case $server-$mode in
    quorate-sentinel) with=("$tools" with --) ;;
    quorate-cluster) with=("$tools" with --config "$here/redis/clients/cluster.toml" --) ;;
    redis-*) with=(env PYTHONPATH="$here/rig" python3 -B "$here/redis/clients/redis-ha.py" "$mode") ;;
  esac
  if output=$(timeout 100 "${with[@]}" "$@" 2>&1); then
    passed=$((passed + 1))
  else
    # What a client cannot do with a real Redis either is told, and is no failure of ours.
    if [[ $server == redis ]]; then echo "failover $name $mode $server never" >>"$lines"; else failed=$((failed + 1)); fi
  fi
  grep '^failover' <<<"$output" | tee -a "$lines"
  grep -q '^failover' <<<"$output" || { echo "FAILED  $name, $mode, $server"; sed 's/^/        /' <<<"$output" | tail -n 20; }
}

for ((round = 1; round <= rounds; round++)); do
  for mode in sentinel cluster; do
    for name in ioredis5 ioredis6 redis5 redis6 redis-py8; do
      if ((${#words[@]})) && [[ " ${words[*]} " != *" $name "* ]]; then continue; fi
      # node-redis 5 learns of other nodes in a cluster by MOVED alone, which no node sends: see docs/redis/clients.md.
      if [[ $name == redis5 && $mode == cluster ]]; then continue; fi
      command=(node failover.mjs "$name" "$mode")
      [[ $name == redis-py8 ]] && command=(env PYTHONPATH="$cache/py8" python3 "$here/redis/clients/failover.py" "$mode")
      for server in "${servers[@]}"; do kill_under "$server" "$mode" "$name" "${command[@]}"; done
    done
  done
done

# The middle and the longest pause, and all errors, of each client in each mode.
python3 - "$lines" <<'END'
import sys
table = {}
for line in open(sys.argv[1], encoding="utf-8"):
    _, name, mode, server, *rest = line.split()
    figures = dict(pair.split("=") for pair in rest if "=" in pair)
    table.setdefault((mode, name, server), []).append({key: int(value) for key, value in figures.items()})
for (mode, name, server), runs in sorted(table.items()):
    ends = sorted(run["pause"] for run in runs if run)
    total = {key: sum(run.get(key, 0) for run in runs) for key in ("errors", "lost", "doubled", "unanswered")}
    pauses = f"{ends[len(ends) // 2]} ms, longest {ends[-1]} ms" if ends else "never served again"
    print(f"figure {mode} {name} {server}: {pauses}, {len(ends)} of {len(runs)} runs;", *(f"{key} {value}" for key, value in total.items()))
END
conclude
