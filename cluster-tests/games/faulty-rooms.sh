# Plays 50 Colyseus matches, of which one has a bug that hangs or ends its process. The other 49 must play on.
# Other rows kill processes, for which no room may be set aside. --only selects rows by name, --list names them,
# and --jobs plays several at a time. It uses the packages, the balancer and the players of the twin test.

use_addon
mirror twin/packages cluster-tests/games/twin/package.json cluster-tests/games
ulimit -c 0
FAULTY_ROOMS_LOGS=$target/faulty-rooms exec node cluster-tests/games/faulty-rooms/main.mjs "$@"
