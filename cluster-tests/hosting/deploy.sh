# Plays deploy/game behind HAProxy with the settings of each platform's file, while it is deployed, rolled back and scaled.
# Invariant: a run changes no network of this machine. The logs stay in target/deploy.
options="[--players N] [--pods N] [--minutes N] [--only PART_OF_A_STEP] [kubernetes|compose|pm2|soak]..."

players=200 pods=12 minutes=60 only= platforms=()
while (($#)); do
  case $1 in
    --players | --pods | --minutes) [[ ${2:-} =~ ^[1-9][0-9]*$ ]] || usage "$options"; declare "${1#--}=$2" && shift ;;
    --only) only=${2:?$options} && shift ;;
    kubernetes | compose | pm2 | soak) platforms+=("$1") ;;
    *) usage "$options" ;;
  esac
  shift
done
((${#platforms[@]})) || platforms=(kubernetes compose pm2)

reason=$("$here/rig/network" check haproxy dnsmasq) || { echo "left out: the deployments, because $reason"; exit 0; }

use_addon
mirror_colyseus 0.18 cluster-tests/hosting deploy
cd deploy/game || exit 1
code=0
for platform in "${platforms[@]}"; do
  echo "== $platform"
  rm -rf "$target/deploy/$platform" && mkdir -p "$target/deploy/$platform" || exit 1
  "$here/rig/network" enter node ../../cluster-tests/hosting/deploy/run.mjs "$platform" "$target/deploy/$platform" "$players" "$pods" "$minutes" "$only" || code=1
done
exit $code
