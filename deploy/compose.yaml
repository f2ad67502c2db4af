# A Colyseus game behind HAProxy on port 2567, and one node that adds the page and a Redis port.
#   sh deploy/secrets.sh && docker compose -f deploy/compose.yaml up -d --wait --scale game=5
#   docker compose -f deploy/compose.yaml exec game node play.mjs http://balancer:8080
#   sh deploy/compose-deploy.sh      (a new release that ends no match)
# The page: http://localhost:7380, any name, the password in deploy/secrets/page.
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
    volumes: ["./node.toml:/node.toml:ro"]
    secrets: [redis, page]
    ports: ["127.0.0.1:7380:7380"]

networks:
  default:

secrets:
  redis: { file: secrets/redis }
  page: { file: secrets/page }
