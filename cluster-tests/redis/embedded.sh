# Runs BullMQ, rate-limiter-flexible and connect-redis in two Node.js processes with no other server, and kills one of them.
# Then runs the samples of the Colyseus guide.
# Invariant: a package that cannot be installed fails the suite.
(($# == 0)) || usage ""
use_addon
mirror embedded cluster-tests/redis/embedded/package.json cluster-tests/redis/embedded
export QUORATE_TEST_GUIDE=$root/docs/embed/colyseus.md
exec node --test --test-concurrency=1 --test-reporter=spec cluster-tests/redis/embedded/{kill,recipes}.test.mjs
