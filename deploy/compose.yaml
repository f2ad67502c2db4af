# A Colyseus game with any number of processes, and one node that adds the page and a Redis port.
#   sh deploy/secrets.sh && docker compose -f deploy/compose.yaml up -d --scale game=5     (or podman-compose)
#   docker compose -f deploy/compose.yaml exec game node play.mjs http://game:2567 http://game:2567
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
