# Installs the published packages of one line of Colyseus with the tests beside them: sourced by the scripts that play it.
# Owns: the folder of each line under target/colyseus. Does not own: what is run there. Expects what `run` provides.

# install_colyseus LINE, such as 0.18, or CORE+TRANSPORT with two exact versions: makes its folder the current one.
install_colyseus() {
  local here=$root/cluster-tests/games/colyseus cache=$target/colyseus/$1 list
  list=$here/packages/${1:0:4}.json
  if [[ $1 == *+* ]]; then
    mkdir -p "$cache" && sed -E "s|(/core\": ).*|\1\"${1%+*}\",|; s|(/ws-transport\": ).*|\1\"${1#*+}\",|" "$list" >"$cache.json" || exit 1
    list=$cache.json
  fi
  install_node "$cache" "$list" "$here"/*.mjs "$root"/cluster-tests/rig/*.mjs \
    "$root"/bindings/node/test/shapes/*.mjs "$root"/benches/play/*.mjs "$root"/benches/matchmaking/*
  cd "$cache" || exit 1
  # A copy, so that `quorate/colyseus` finds the Colyseus of this folder. QUORATE_TEST_SOURCE names another folder to copy.
  rm -rf compare edits node_modules/quorate && mkdir node_modules/quorate || exit 1
  cp -r "$here"/{compare,edits} . && cp -r "${QUORATE_TEST_SOURCE:-$root/bindings/node}"/{package.json,*js,bin,lib} node_modules/quorate/ || exit 1
}

install_released() { # in the folder of a line: the JavaScript of release 0.3.0 as `quorate-released`, and of later ones as `quorate-VERSION`
  local release
  for release in released:b88e240 0.4.0:ea5249e 0.5.0:0f0a6820 0.6.0:7600ec40 0.7.0:1a72aa93; do
    mkdir -p "node_modules/quorate-${release%:*}" &&
      git -C "$root" archive "${release#*:}:bindings/node" | tar -x -C "node_modules/quorate-${release%:*}" || exit 1
  done
}
