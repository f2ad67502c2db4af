# Tests the adapter for Socket.IO as it is packed, on the oldest and the newest Socket.IO, beside the Redis adapter.
# Owns: the packages under target/socketio. Does not own: the checks (bindings/node/test/socket.io).
# Invariant: what cannot be installed or started fails.
options="[--light] [--unpacked] [--line oldest|newest]... [types|features|faults|recovery|forwarding|workers|closing|resources|kill|compare|balancers|broadcasts]... [-- OPTIONS OF THE LAST THREE]"

words=() lines=() is_unpacked=
while (($#)); do
  case $1 in
    --line) lines+=("${2:?$options}") && shift ;;
    types | features | faults | recovery | forwarding | workers | closing | resources | kill | compare | balancers | broadcasts) words+=("$1") ;;
    delay) words+=(forwarding) ;;
    --light) export QUORATE_TEST_LIGHT=1 ;;
    --unpacked) is_unpacked=1 ;;
    --) shift && break ;;
    *) usage "$options" ;;
  esac
  shift
done
((${#words[@]})) || words=(types features faults recovery forwarding workers closing resources kill)
((${#lines[@]})) || lines=(newest oldest)

command -v redis-server >/dev/null || { echo "redis-server is not installed" >&2; exit 1; }
# Compressing the addon takes longer than a short check, so `--unpacked` copies the package's files instead.
if [[ $is_unpacked ]]; then
  use_addon
else
  unset NAPI_RS_NATIVE_LIBRARY_PATH
  (cd "$root/bindings/node" && npm run --silent pack -- "$addon" >/dev/null) || exit 1
fi

tests=bindings/node/test/socket.io suite=cluster-tests/games/socketio

# Compiles a program as ESM and as CommonJS, and runs both. It must end by itself.
types() {
  cp $tests/typed.mts typed.mts && cp $tests/typed.mts typed.cts &&
    npx tsc --strict --skipLibCheck --module nodenext --target es2022 --outDir typed typed.mts typed.cts &&
    timeout 60 node typed/typed.mjs && timeout 60 node typed/typed.cjs
}

for line in "${lines[@]}"; do
  mirror "socketio/$line" "$suite/$line.json" $suite bindings/node/test
  [[ $is_unpacked ]] || unpack_tarballs "$root"/bindings/node/npm/*.tgz
  for word in "${words[@]}"; do
    [[ $line == "${lines[0]}" || $word != kill ]] || continue
    [[ $line == newest || $word != balancers ]] || continue
    echo "== Socket.IO $(node -p 'require("./node_modules/socket.io/package.json").version'): $word"
    case $word in
      types) types ;;
      compare) SOCKET_IO_LINE=$line node $suite/compare/main.mjs "$root/docs/embed/socket.io.md" "$@" ;;
      balancers | broadcasts) node "$suite/$word.mjs" "$@" ;;
      *) timeout 600 node --test-reporter=spec "$tests/$word.test.mjs" ;;
    esac
    if (($? == 0)); then passed=$((passed + 1)); else failed=$((failed + 1)) && echo "FAILED  $word on the $line"; fi
  done
done
conclude
