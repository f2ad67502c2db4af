# Starts the README's Colyseus game, and plays it in Chromium while one process is replaced and another is killed.
(($# <= 1)) || usage "[PICTURE.png]"
use_addon
install_node "$target/demo" "$here"/compat/{page/package.json,page/browser.mjs,demo/test.mjs}
exec timeout 400 node "$target/demo/test.mjs" "$root/bindings/node/examples/colyseus/demo.mjs" "$@"
