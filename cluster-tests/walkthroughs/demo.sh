# Plays the README's demo in Chromium through a deploy, a kill and a network cut, and saves screenshots in FOLDER.
# With `record`, it makes the README's recording instead.
script=test
if [[ ${1-} == record ]]; then
  script=record
  set -- "${2:-$root/docs/images/demo.gif}" "${@:3}"
fi
(($# <= 1)) || usage "[FOLDER | record [FILE.gif]]"
use_addon
(($# == 0)) || set -- "$(realpath -m "$1")"
mirror demo cluster-tests/walkthroughs/demo/package.json cluster-tests/walkthroughs/demo
exec timeout 400 node "cluster-tests/walkthroughs/demo/$script.mjs" "$root/bindings/node/examples/colyseus/demo.mjs" "$@"
