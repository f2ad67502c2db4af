#!/bin/sh
# Deploys a new release of the game in compose.yaml without ending its matches.
#
#   sh deploy/compose-deploy.sh
#
# The script builds the image, starts a new container beside each old one, and then stops the old ones one at a time. If
# the new ones are not healthy within 90 s, it removes them and exits with code 1, and the old release keeps running. A
# plain `up` would stop each container before its replacement runs, so its rooms might find no process to move to.
#
# Only an imitation of these steps has been tested, and not the script itself.
set -eu
compose() { docker compose -f "$(dirname "$0")/compose.yaml" "$@"; }
# One at a time, so that the balancer always finds an open port within its retries.
remove() { for container; do docker stop "$container" && docker rm "$container" || exit 1; done; }

old=$(compose ps --all --quiet game)
[ -n "$old" ] || { echo "the game does not run: start it as compose.yaml says" >&2; exit 1; }
compose build game
# shellcheck disable=SC2046,SC2086 # These are lists of ids.
if compose up --detach --no-deps --no-recreate --wait --wait-timeout 90 --scale game=$((2 * $(echo "$old" | wc -l))) game; then
  # The balancer needs a moment to find the new containers.
  sleep 5
  remove $old
else
  remove $(compose ps --all --quiet game | grep -vxF "$old")
  echo "the new release did not get healthy; the old one still runs" >&2
  exit 1
fi
