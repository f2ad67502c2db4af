# Plays a game through deploys on an imitation of each host, with the settings of its recipe in docs/fleet.
# --overlap limits the seconds for which a host keeps an old container beside the new one. --no-store drops QUORATE_STORE.
# --megabytes adds that much other data to the state, and reads it back after each step.
# --rust plays examples/four-in-a-row in place of the Colyseus game. It is built unless FOUR_IN_A_ROW names the program.
# Without --instances, each host runs with one, and with three if it has a private network.
# --jobs is the number of hosts at a time with one instance. With three, a deploy has six processes, so each host runs alone.
# Invariant: a run changes no network of this machine. The logs stay in target/hosts.
networked="railway railway-bare render fly fly-rolling compose"
all="$networked render-free heroku cloud-run colyseus-cloud"
options="[--instances 1|3] [--deploys N] [--overlap SECONDS] [--jobs N] [--megabytes N] [--no-store] [--rust] [${all// /|}]..."

instances="1 3" deploys=10 overlap=3 jobs=3 megabytes=0 store=store language=node hosts=()
while (($#)); do
  case $1 in
    --instances) [[ ${2:-} == [13] ]] || usage "$options"; instances=$2 && shift ;;
    --deploys | --overlap | --jobs | --megabytes) [[ ${2:-} =~ ^[1-9][0-9]*$ ]] || usage "$options"; declare "${1#--}=$2" && shift ;;
    --no-store) store=none ;;
    --rust) language=rust ;;
    *) [[ " $all " == *" $1 "* ]] || usage "$options"; hosts+=("$1") ;;
  esac
  shift
done
if [[ $language == rust ]]; then
  all=${all% colyseus-cloud}
  [[ $megabytes == 0 && ${hosts[*]} != *colyseus-cloud* ]] || usage "--rust takes neither --megabytes nor colyseus-cloud"
fi
((${#hosts[@]})) || read -ra hosts <<<"$all"

reason=$("$here/rig/network" check dnsmasq && "$here/rig/network" enter ip address add fd77::1 dev lo 2>&1) ||
  { echo "left out: the hosts, which need a private network with IPv6: $reason"; exit 0; }

use_addon
mirror_colyseus 0.18 cluster-tests/hosting docs/fleet src/api/room/client.js
cd cluster-tests/hosting || exit 1
export NODE_COMPILE_CACHE=$target/hosts/compiled

if [[ $language == rust ]]; then
  example=$root/examples/four-in-a-row
  if [[ ! ${FOUR_IN_A_ROW:-} ]]; then
    cp "$root/Cargo.lock" "$example/" &&
      CARGO_PROFILE_DEV_DEBUG=false cargo build --quiet --manifest-path "$example/Cargo.toml" --target-dir "$target" "${profile[@]}" || exit 1
  fi
  # Another size makes it another release.
  cp "${FOUR_IN_A_ROW:-$target/$folder/four-in-a-row}" four-in-a-row-0 && cp four-in-a-row-{0,1} && echo >>four-in-a-row-1 || exit 1
fi

play() { # play HOST INSTANCES
  local folder=$target/hosts/$1-$2 code
  rm -rf "$folder" && mkdir -p "$folder" || return
  "$here/rig/network" enter node hosts/run.mjs "$1" "$folder" "$2" "$deploys" "$overlap" "$store" "$megabytes" "$language" >"$folder/result" 2>&1
  code=$?
  printf '== %s --instances %s\n%s\n' "$1" "$2" "$(<"$folder/result")"
  ((code == 0)) && touch "$folder/passed"
}

runs=()
trap 'kill $(jobs -p) 2>/dev/null' EXIT
for count in $instances; do
  for host in "${hosts[@]}"; do
    [[ $count == 1 || " $networked " == *" $host "* ]] || continue
    while (($(jobs -rp | wc -l) >= (count == 1 ? jobs : 1))); do wait -n; done
    play "$host" "$count" &
    runs+=("$host-$count")
  done
done
wait
((${#runs[@]})) || { echo "three instances need a private network: $networked" >&2; exit 2; }
for run in "${runs[@]}"; do
  if [[ -e $target/hosts/$run/passed ]]; then passed=$((passed + 1)); else failed=$((failed + 1)); fi
done
conclude
