# Fleets with a store, as real processes in a private network: `compat store [folder|s3] [CASE]...`.
# `s3` needs SeaweedFS: `weed` on the path, its path in WEED, or micromamba to install it. OUTAGE_SECONDS sets the length of the outage.
if [[ ${1-} == s3 ]] && ! command -v "${WEED:-weed}" >/dev/null; then
  command -v micromamba >/dev/null || { echo "left out: S3, because neither SeaweedFS nor micromamba is installed"; exit; }
  export WEED=$target/seaweedfs/bin/weed
  [[ -x $WEED ]] || micromamba create --quiet --yes --prefix "$target/seaweedfs" --channel conda-forge seaweedfs || exit 1
fi
exec unshare --map-root-user --net python3 -B "$here/compat/store.py" "$@"
