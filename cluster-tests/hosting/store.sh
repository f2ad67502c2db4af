# Fleets with a store, as real processes in a private network: `compat store [folder|s3|minio|ceph] [CASE]...`.
# `s3` needs SeaweedFS (`weed`, or its path in WEED) and `minio` needs MinIO; micromamba installs either. `ceph` needs Debian's
# radosgw, ceph-mon and ceph-osd. OUTAGE_SECONDS sets the length of the outage. The cases `upgrade-*` need the program
# of the last release in QUORATE_RELEASED_BIN.
reason=$("$here/rig/network" check) || { echo "left out: the store, because $reason"; exit 0; }
case ${1-} in
  s3) program=${WEED:-weed} package=seaweedfs ;;
  minio) program=minio package=minio-server ;;
  ceph) program=radosgw package= ;;
  *) program=python3 package= ;;
esac
[[ -z $package ]] || PATH=$PATH:$target/$package/bin
if ! command -v "$program" >/dev/null; then
  [[ -n $package ]] && command -v micromamba >/dev/null || { echo "left out: $1, because $program is not installed"; exit; }
  micromamba create --quiet --yes --prefix "$target/$package" --channel conda-forge "$package" || exit 1
fi
PYTHONPATH=$here/rig exec "$here/rig/network" enter python3 -B "$here/hosting/store.py" "$@"
