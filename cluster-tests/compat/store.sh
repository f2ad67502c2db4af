# Fleets with a store, as real processes in a private network: `compat store [folder|s3] [CASE]...`.
# `s3` needs SeaweedFS: `weed` on the path, or its path in WEED. OUTAGE_SECONDS sets the length of the outage.
exec unshare --map-root-user --net python3 -B "$here/compat/store.py" "$@"
