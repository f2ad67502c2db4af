# Plays the README's demo in Chromium through a deploy, a kill and a network cut, and saves screenshots in FOLDER.
# With `record`, it makes the README's recording instead.
script=test
if [[ ${1-} == record ]]; then
  script=record
  set -- "${2:-$root/docs/images/demo.gif}" "${@:3}"
fi
(($# <= 1)) || usage "[FOLDER | record [FILE.gif]]"
use_addon
install_node "$target/demo" "$here"/walkthroughs/demo/{package.json,*.mjs} "$here/rig/browser.mjs"
exec timeout 400 node "$target/demo/$script.mjs" "$root/bindings/node/examples/colyseus/demo.mjs" "$@"
