# Runs BullMQ, rate-limiter-flexible and connect-redis in two Node.js processes with no other server, and kills one of them.
# Invariant: a package that cannot be installed fails the suite.
(($# == 0)) || usage ""
install_node "$target/embedded" "$here/redis/embedded/package.json" "$here"/redis/embedded/*.mjs
use_addon
cd "$target/embedded" && ln -sfn "$root/bindings/node" node_modules/quorate || exit 1
exec node --test-reporter=spec kill.test.mjs
