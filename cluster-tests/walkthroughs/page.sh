# Answers questions from the page alone, in Chromium: an operator's about three nodes in trouble, and a developer's about a game under PM2.
# It also checks that the page states nothing false while a fleet starts, halts and restarts (page/life.mjs).
# With --scenes it takes pictures of up to 30 nodes instead (page/scenes.mjs).
# Owns: the package under target/page, and the start of the nodes. Does not own: the questions (page/questions.mjs, page/developer.mjs).
# Invariant: without a browser it fails.
options="[--shots FOLDER | --scenes FOLDER]"

shots=() scenes=
while (($#)); do
  case $1 in
    --shots) shots=("$(realpath "${2:?$options}")") && shift ;;
    --scenes) scenes=$(realpath "${2:?$options}") && shift ;;
    *) usage "$options" ;;
  esac
  shift
done
mirror page cluster-tests/walkthroughs/page/package.json cluster-tests/walkthroughs/page
cd cluster-tests/walkthroughs/page || exit 1
[[ -z $scenes ]] || exec timeout 900 node scenes.mjs "$scenes"
timeout 200 node thousand.mjs "$here/../src/server/http/page" "${shots[@]}" || exit 1
timeout 400 "$tools" with --nodes 3 --config "$here/walkthroughs/page/cluster.toml" -- node questions.mjs "${shots[@]}" || exit 1
timeout 600 node life.mjs "${shots[@]}" || exit 1
timeout 200 node data.mjs "${shots[@]}" || exit 1

use_addon
mirror_colyseus 0.18 cluster-tests/walkthroughs/page
exec timeout 600 node cluster-tests/walkthroughs/page/developer.mjs "${shots[@]}"
