#!/bin/sh
# Makes the secrets of compose.yaml and of the Kubernetes manifests, each once: deploy/secrets/{cluster,redis,page,compose.env}.
set -eu
mkdir -p "$(dirname "$0")/secrets"
cd "$(dirname "$0")/secrets"
for name in cluster redis page; do
  # The same form as `quorate keygen`: 64 hexadecimal digits.
  [ -s "$name" ] || od -An -N32 -tx1 /dev/urandom | tr -d ' \n' > "$name"
  # The user of the image reads them; the folder keeps other users of this machine out.
  chmod 644 "$name"
done
[ -s compose.env ] || echo "QUORATE_URL=quorate://$(cat cluster)@fleet" > compose.env
chmod 700 .
