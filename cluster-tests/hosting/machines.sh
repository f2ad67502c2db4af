# Plays a Colyseus game on machines that have only QUORATE_URL, while they come, reboot, vanish and are cut apart. cluster-tests/docs/tools.md
# describes it. The named values of `lost_majority` run side by side.
# Invariant: a run changes no network of this machine. The logs stay in target/machines.
options="[--minutes N] [wait|continue]..."

minutes=0 modes=()
while (($#)); do
  case $1 in
    --minutes) [[ ${2:-} =~ ^[0-9]+$ ]] || usage "$options"; minutes=$2 && shift ;;
    wait | continue) modes+=("$1") ;;
    *) usage "$options" ;;
  esac
  shift
done
((${#modes[@]})) || modes=(wait continue)

reason=$("$here/rig/network" check) || { echo "left out: the fleet, because $reason"; exit 0; }

use_addon
mirror_colyseus 0.18 cluster-tests/hosting
runs=() code=0
for mode in "${modes[@]}"; do
  rm -rf "$target/machines/$mode" && mkdir -p "$target/machines/$mode" || exit 1
  "$here/rig/network" enter node cluster-tests/hosting/machines/run.mjs "$mode" "$target/machines/$mode" "$minutes" &
  runs+=($!)
done
for run in "${runs[@]}"; do wait "$run" || code=1; done
exit $code
