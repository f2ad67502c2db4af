# Runs node-redis and redis-py with their own caches against three nodes, while keys change at another node, the leader changes and
# the link is lost. Invariant: a client that keeps an old value fails, and so does one that never answers from its cache.
install_clients

check() { # check <name> <command...>: on a cluster of its own
  local name=$1
  shift
  if timeout 120 "$tools" with -- "$@"; then
    echo "ok      $name"
    passed=$((passed + 1))
  else
    echo "FAILED  $name"
    failed=$((failed + 1))
  fi
}
check "node-redis 5" node tracking.mjs redis5
check "node-redis 6" node tracking.mjs redis6
check "redis-py 5" env PYTHONPATH="$cache/py5" python3 "$here/redis/clients/tracking.py"
check "redis-py 8" env PYTHONPATH="$cache/py8" python3 "$here/redis/clients/tracking.py"
conclude
