# Three nodes and a Colyseus game with two processes, on one machine.
#   sh deploy/secrets.sh && podman-compose -f deploy/compose.yaml up     (or docker compose)
# The game: http://localhost:2567 and http://localhost:2568. The page: http://localhost:7380, any name, the password in deploy/secrets/page.
name: quorate

x-node: &node
  image: quorate
  build: { context: .., dockerfile: deploy/Containerfile }
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  tmpfs: /tmp
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets: [cluster, redis, page]

x-game: &game
  image: docker.io/library/node:22-slim
  working_dir: /game
  command: sh -c "cp /source/game.mjs /source/package.json . && npm install --omit=dev --no-fund --no-audit && exec node game.mjs"
  restart: unless-stopped
  stop_grace_period: 30s
  secrets: [redis]
  depends_on: [a, b, c]

services:
  a:
    <<: *node
    command: serve --config /node.toml --name a --host a --listen 172.30.0.11:7370 --seed b:7370 --seed c:7370
    volumes: ["./node.toml:/node.toml:ro", "a:/data"]
    ports: ["127.0.0.1:7380:7380"]
    networks: { cluster: { ipv4_address: 172.30.0.11 } }
  b:
    <<: *node
    command: serve --config /node.toml --name b --host b --listen 172.30.0.12:7370 --seed a:7370 --seed c:7370
    volumes: ["./node.toml:/node.toml:ro", "b:/data"]
    networks: { cluster: { ipv4_address: 172.30.0.12 } }
  c:
    <<: *node
    command: serve --config /node.toml --name c --host c --listen 172.30.0.13:7370 --seed a:7370 --seed b:7370
    volumes: ["./node.toml:/node.toml:ro", "c:/data"]
    networks: { cluster: { ipv4_address: 172.30.0.13 } }
  game-1:
    <<: *game
    volumes: ["./game:/source:ro", "game-1:/game"]
    environment: { PORT: "2567", NODES: "172.30.0.11,172.30.0.12,172.30.0.13", REDIS_PASSWORD_FILE: /run/secrets/redis }
    ports: ["127.0.0.1:2567:2567"]
    networks: [cluster]
  game-2:
    <<: *game
    volumes: ["./game:/source:ro", "game-2:/game"]
    environment: { PORT: "2568", NODES: "172.30.0.11,172.30.0.12,172.30.0.13", REDIS_PASSWORD_FILE: /run/secrets/redis }
    ports: ["127.0.0.1:2568:2568"]
    networks: [cluster]

networks:
  cluster:
    ipam: { config: [{ subnet: 172.30.0.0/24 }] }

volumes: { a: , b: , c: , game-1: , game-2: }

secrets:
  cluster: { file: secrets/cluster }
  redis: { file: secrets/redis }
  page: { file: secrets/page }
