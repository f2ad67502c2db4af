# Runs the Redis clients that game servers use against a three-node cluster, or with --redis against redis-server.
# Words choose clients by name. Invariant: a client that cannot be installed or started counts as failed.
if [[ -z ${QUORATE_TEST_RESP:-} ]]; then
  servers=() words=()
  for argument in "$@"; do
    case $argument in
      --redis) servers=(--redis) ;;
      -*) usage "[--redis] [word...]" ;;
      *) words+=("$argument") ;;
    esac
  done
  exec "$tools" with "${servers[@]}" -- "$here/run" compat clients "${words[@]}"
fi
install_clients

check() { # check <name> <command...>
  local name=$1
  shift
  if ((${#words[@]})) && [[ ! " ${words[*]} " =~ [[:space:]]${name%% *} ]]; then return; fi
  local output
  if output=$(timeout 90 "$@" 2>&1); then
    echo "ok      $name"
    passed=$((passed + 1))
  else
    echo "FAILED  $name"
    sed 's/^/        /' <<<"$output"
    failed=$((failed + 1))
  fi
}
words=("$@")
check "ioredis 5" node ioredis.mjs ioredis5
check "ioredis 6" node ioredis.mjs ioredis6
check "node-redis 4" node node-redis.mjs redis4
check "node-redis 5" node node-redis.mjs redis5
check "node-redis 6" node node-redis.mjs redis6
check "redis-py 5" env PYTHONPATH="$cache/py5" python3 "$here/redis/clients/redis-py.py"
check "redis-py 8" env PYTHONPATH="$cache/py8" python3 "$here/redis/clients/redis-py.py"
check "redis-rs 1" "${QUORATE_TEST_TOOLS:?}/redis-rs-client"
check "redis-cli" "$here/redis/clients/redis-cli.sh"
check "socket.io redis-adapter, plain" node socketio.mjs plain
check "socket.io redis-adapter, sharded" node socketio.mjs sharded
conclude
