#!/bin/sh
# Creates the secrets of compose.yaml and of the Kubernetes manifests in deploy/secrets, and keeps those that exist.
#
#   sh deploy/secrets.sh
#
# `cluster` is the cluster's secret, and `compose.env` has a QUORATE_URL with it. `redis` and `page` are the passwords
# of the Redis port and the status page. List the folder in your .gitignore and your .dockerignore.
set -eu
mkdir -p "$(dirname "$0")/secrets"
cd "$(dirname "$0")/secrets"
for name in cluster redis page; do
  # The same form as `quorate keygen`: 64 hexadecimal digits.
  [ -s "$name" ] || od -An -N32 -tx1 /dev/urandom | tr -d ' \n' > "$name"
  # The user of the image reads them; the folder keeps other users of this machine out.
  chmod 644 "$name"
done
# On one host, Docker's DNS drops only containers that have ended. Remove trust_dns under Docker Swarm.
[ -s compose.env ] || echo "QUORATE_URL=quorate://$(cat cluster)@fleet?trust_dns=deploys" > compose.env
chmod 700 .
