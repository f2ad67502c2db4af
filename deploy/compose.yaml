# Runs three containers of a Colyseus game behind HAProxy, and a standalone node for the status page and a Redis port.
#
#   sh deploy/secrets.sh                                 # once: writes QUORATE_URL and passwords to deploy/secrets/
#   docker compose -f deploy/compose.yaml up -d --wait   # players connect to port 2567; --scale game=5 starts more
#   docker compose -f deploy/compose.yaml exec game node play.mjs http://balancer:8080   # tries the game
#   sh deploy/compose-deploy.sh                          # for each later release
#
# The status page is at http://localhost:7380. Log in with any name and the password in deploy/secrets/page.
#
# To use this for your own game:
#
# 1. Copy compose.yaml, compose-deploy.sh, haproxy.cfg and secrets.sh into one folder. Add the lines `**/secrets` and
#    `**/.env` to your .gitignore and your .dockerignore, or `COPY . .` puts the secrets into your image.
# 2. Point `build` of the service `game` at your Dockerfile; game/Containerfile is an example. The game must listen on
#    port 2567, and have movable rooms. Like the example, your image must create /data for the game's user, and set
#    QUORATE_RENDEZVOUS=/data/quorate.
# 3. Delete the service `node`, its volume and the top-level `secrets`. The game does not need them.
#
# Keep the names `compose.yaml` and `game`, which the script uses. HAProxy listens on 8080 in its container, and finds
# the game through the variable GAME_HOST. Keep `stop_grace_period` and QUORATE_GRACE_SECONDS equal. Compose's default
# of 10 s is too short for a room that cannot move to close in order.
#
# Do not deploy with a plain `docker compose up`. It stops a container before its replacement runs, so its rooms may
# have nowhere to go. The state stays in the volumes through `docker compose down`, unless you add `--volumes`.
#
# These settings have been tested against an imitation of Compose, and not with a Docker engine.
name: quorate

x-member: &member
  env_file: secrets/compose.env
  # The host of the URL. This name gives the addresses of all containers.
  networks: { default: { aliases: [fleet] } }
  restart: unless-stopped
  stop_grace_period: 30s
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  game:
    <<: *member
    image: game
    build: { context: .., dockerfile: deploy/game/Containerfile }
    deploy: { replicas: 3 }
    # The stop_grace_period above. A match that cannot move plays on for most of it.
    environment: { QUORATE_GRACE_SECONDS: "30" }
    # All containers of the game share this volume, so a new one finds the journals of those that it replaces.
    volumes: ["game:/data"]
    healthcheck:
      test: [CMD, node, -e, "fetch('http://127.0.0.1:2567/__ready').then((reply) => process.exit(reply.ok ? 0 : 1))"]
      interval: 5s
      timeout: 3s
      start_period: 60s
  balancer:
    image: docker.io/library/haproxy:lts
    environment: { GAME_HOST: game }
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    ports: ["2567:8080"]
    restart: unless-stopped
    cap_drop: [ALL]
  node:
    <<: *member
    image: quorate
    build: { context: .., dockerfile: deploy/Containerfile }
    command: serve --config /node.toml
    read_only: true
    tmpfs: /tmp
    volumes: ["./node.toml:/node.toml:ro", "node:/data"]
    secrets: [redis, page]
    ports: ["127.0.0.1:7380:7380"]

networks:
  default:

# There are two, because the images have different users.
volumes:
  game:
  node:

secrets:
  redis: { file: secrets/redis }
  page: { file: secrets/page }
