# Sends the same random commands to three nodes and to a real Redis, and compares the replies: HyperLogLog, GEO, and the commands
# of Redis 8 and Valkey 9. Then moves the keys by RDB files and by the bridge. QUORATE_REDIS_SERVER names another Redis or a Valkey.
# Owns: nothing. exact.py has the checks and their options. Invariant: a reply that differs fails, and is shown with its request.
PYTHONPATH=$here/rig python3 -Bu "$here/redis/exact.py" "$@"
