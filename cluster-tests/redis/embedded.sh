# Runs BullMQ, rate-limiter-flexible and connect-redis in two Node.js processes with no other server, and kills one of them.
# Invariant: a package that cannot be installed fails the suite.
(($# == 0)) || usage ""
use_addon
mirror embedded cluster-tests/redis/embedded/package.json cluster-tests/redis/embedded
exec node --test-reporter=spec cluster-tests/redis/embedded/kill.test.mjs
