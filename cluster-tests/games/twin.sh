# Plays the same games through the same event on Redis and on quorate, and fails where quorate is worse for the players.
# The method is in cluster-tests/docs/twin.md. --only selects rows by name, --list names them, and --gate plays a few short ones.
# --jobs is the number of fleets at a time. --no-sticky turns sticky sessions off for Socket.IO on quorate.
# --pass-sockets makes the game processes pass sockets, as on one machine.
# QUORATE_TEST_SOURCE and NAPI_RS_NATIVE_LIBRARY_PATH select the package of the games. The `Fleet` is always the checkout's.
# Owns: target/twin. Invariant: what cannot be installed or started fails.
options="[--only REGEX] [--jobs N] [--gate] [--list] [--no-sticky] [--pass-sockets]"

flags=("$@")
while (($#)); do
  case $1 in
    --only) [[ ${2-} ]] && shift || usage "$options" ;;
    --jobs) [[ ${2-} =~ ^[1-9][0-9]*$ ]] && shift || usage "$options" ;;
    --gate | --list | --no-sticky | --pass-sockets) ;;
    *) usage "$options" ;;
  esac
  shift
done

command -v redis-server >/dev/null || { echo "redis-server is not installed" >&2; exit 1; }
addon=$(realpath "$addon")
mirror twin/packages cluster-tests/games/twin/package.json cluster-tests/games
copy_package quorate-checkout "$root/bindings/node"
cp "$addon" quorate.node && cp "$built/libquorate_node.so" quorate-checkout.node || exit 1
trap 'rm -f quorate.node quorate-checkout.node' EXIT
NAPI_RS_NATIVE_LIBRARY_PATH=$PWD/quorate-checkout.node TWIN_GAME_ADDON=$PWD/quorate.node TWIN_FOLDER=$target/twin \
  node cluster-tests/games/twin/main.mjs "${flags[@]}"
