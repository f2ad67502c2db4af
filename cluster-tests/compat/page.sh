# Answers the questions of an operator from the page alone, in Chromium, against three real nodes in trouble.
# With --scenes it takes pictures of up to 30 nodes instead, and measures what the page costs (page/scenes.mjs).
# Owns: the package under target/page, and the start of the nodes. Does not own: the questions (page/questions.mjs).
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
install_node "$target/page" "$here/page/package.json" "$here"/page/*.mjs
cd "$target/page" || exit 1
[[ -z $scenes ]] || exec timeout 900 node scenes.mjs "$QUORATE_BIN" "$scenes"
exec timeout 400 "$tools" with --nodes 3 --config "$here/page/cluster.toml" -- node questions.mjs "${shots[@]}"
