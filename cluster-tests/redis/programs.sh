# Runs programs that deployments have on their Redis, with default options: on a redis-server, on one node, and on three nodes whose
# leader is killed. Prints a table, and for each failure the first reply that redis-server does not give.
# Takes `--on redis|one|three`, and words that choose programs. Invariant: a program that cannot be installed or started fails.
python=$target/programs/python list=$here/redis/programs/requirements.txt
if ! cmp -s "$list" "$python/installed.txt"; then
  python3 -m venv --clear "$python" && "$python/bin/pip" install --quiet --disable-pip-version-check -r "$list" || exit 1
  cp "$list" "$python/installed.txt"
fi
mirror programs cluster-tests/redis/programs/package.json cluster-tests/redis/{programs,clients}
ln -s "$python" "$PWD/node_modules" cluster-tests/redis/programs/ && cd cluster-tests/redis/programs || exit 1
exec node run.mjs "$@"
