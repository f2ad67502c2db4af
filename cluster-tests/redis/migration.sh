# Moves a running deployment from a Redis to three nodes and back, as docs/redis/migration.md says (`move`), and breaks a bridge in many
# ways (`faults`). `files` moves RDB files and libraries of functions.
# `--hashes` adds so many small hashes to a move, and checks the memory of the nodes, for which they must be a release build.
# QUORATE_REDIS_SERVER names another Redis or a Valkey.
# Owns: the packages under target/migration. Does not own: the checks. Invariant: what cannot be installed or started fails.
options="[--keys N] [--hashes N] [move|faults|files]..."

keys=20000 hashes=0 plays=()
while (($#)); do
  case $1 in
    --keys) keys=${2:?$options} && shift ;;
    --hashes) hashes=${2:?$options} && shift ;;
    move | faults | files) plays+=("$1") ;;
    *) usage "$options" ;;
  esac
  shift
done
((${#plays[@]})) || plays=(files faults move)
mirror migration cluster-tests/redis/migration/package.json cluster-tests/{redis/migration,games/colyseus}
code=0
for play in "${plays[@]}"; do
  node "cluster-tests/redis/migration/$play.mjs" "$keys" "$hashes" || code=1
done
exit $code
