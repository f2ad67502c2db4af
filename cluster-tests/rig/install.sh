# Installs what the suites need under target/. `run` sources this file, and provides its variables.

# mirror NAME LIST [PATH]...: installs the npm packages of LIST in target/NAME, and makes a copy of the checkout beside them the
# current folder, with its programs first in PATH. The copy has cluster-tests/rig and the PATHs, so relative imports are the same as in
# the checkout. Its node_modules has links to the packages, and a copy of quorate, which therefore finds them as it does in a game.
# LIST and the PATHs are relative to the checkout. Each run has its own copy, so that neither an edit nor another run changes it.
mirror() {
  local packages=$target/$1 list copy
  list=$(cd "$root" && realpath "$2") && mkdir -p "$packages" && cd "$packages" || exit 1
  shift 2
  if ! cmp -s "$list" installed.json; then
    cp "$list" package.json && npm install --no-package-lock --no-fund --no-audit --legacy-peer-deps --loglevel=error >&2 &&
      cp "$list" installed.json || exit 1
  fi
  # A copy has the id of the process that uses it.
  for copy in run.*; do [[ $copy != "run.$BASHPID" && -d /proc/${copy#run.} ]] || rm -rf "$copy"; done
  mkdir -p "run.$BASHPID/node_modules" && cd "run.$BASHPID" && cp "$list" package.json &&
    ln -s "$packages"/node_modules/{*,.bin} node_modules/ || exit 1
  tar -C "$root" --exclude=node_modules --exclude=target -c cluster-tests/rig "$@" | tar -x || exit 1
  copy_package quorate "${QUORATE_TEST_SOURCE:-$root/bindings/node}"
  PATH=$PWD/node_modules/.bin:$PATH
}

# copy_package NAME FOLDER: puts the JavaScript of an npm package of quorate into the current copy.
copy_package() {
  rm -rf "node_modules/$1" && mkdir "node_modules/$1" && cp -r "$2"/{package.json,*js,*ts,bin,lib} "node_modules/$1/" || exit 1
}

# unpack_tarballs FILE...: replaces the quorate of the current copy by tarballs that `npm run pack` has made.
unpack_tarballs() {
  local tarball name
  for tarball in "$@"; do
    name=node_modules/$(basename "${tarball%-*}")
    rm -rf "$name" && mkdir "$name" && tar -xzf "$tarball" -C "$name" --strip-components 1 || exit 1
  done
}

# mirror_colyseus LINE [PATH]...: as `mirror`, with the games and the packages of a line of Colyseus. LINE is a version such as 0.18,
# or CORE+TRANSPORT with two exact versions.
mirror_colyseus() {
  local list=$here/games/colyseus/packages/${1:0:4}.json
  if [[ $1 == *+* ]]; then
    mkdir -p "$target/colyseus" &&
      sed -E "s|(/core\": ).*|\1\"${1%+*}\",|; s|(/ws-transport\": ).*|\1\"${1#*+}\",|" "$list" >"$target/colyseus/$1.json" || exit 1
    list=$target/colyseus/$1.json
  fi
  mirror "colyseus/$1" "$list" cluster-tests/games "${@:2}"
}

# Adds the JavaScript of the last release to the current copy, as the package `quorate-0.8.0`.
add_last_release() {
  rm -rf node_modules/quorate-0.8.0 && mkdir node_modules/quorate-0.8.0 &&
    git -C "$root" archive 5443e9fa:bindings/node | tar -x -C node_modules/quorate-0.8.0 || exit 1
}

# Installs the Redis clients of Node.js and Python in $cache, and makes the folder of their tests the current one.
install_clients() {
  cache=$target/clients
  mirror clients/node cluster-tests/redis/clients/package.json cluster-tests/redis/clients
  cd cluster-tests/redis/clients || exit 1
  for version in 5 8; do
    [[ -d $cache/py$version/redis ]] || python3 -m pip install --quiet --target "$cache/py$version" "redis==$version.*" || exit 1
  done
}
