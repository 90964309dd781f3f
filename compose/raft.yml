# Two database servers on the embedded store, plus a small third voter without PostgreSQL.
#   docker compose -f compose/raft.yml up --build -d
# The cluster survives the loss of any one container; `docker start` brings it back. Connect to the leader:
#   docker exec raft-patroni1 patronictl list
#   psql 'postgresql://postgres:demo@127.0.0.1:5001,127.0.0.1:5002/postgres?target_session_attrs=read-write'
# Data is kept in volumes until `docker compose -f compose/raft.yml down -v`. docker-compose 1.29 takes the same commands.

x-node: &node
  image: ${IMAGE:-patroni}
  pull_policy: never # raft1 builds the image
  restart: unless-stopped
  stop_grace_period: 1m

x-store: &store
  PATRONI_RAFT_PARTNER_ADDRS: "raft1:2222,raft2:2222,voter:2222"
  PATRONI_RAFT_PASSWORD: change-this-long-password
  PATRONI_RAFT_DATA_DIR: /var/lib/postgresql/raft

services:
  raft1:
    <<: *node
    build:
      context: ..
      args: ["DEBIAN=${DEBIAN:-debian:bookworm-slim}", "RUST=${RUST:-rust:1-slim-bookworm}"]
    container_name: ${DEMO:-raft}-patroni1
    hostname: patroni1
    depends_on: [voter]
    volumes: ["./patroni.yml:/etc/patroni/patroni.yml:ro", "raft1:/var/lib/postgresql"]
    ports: ["127.0.0.1:${FIRST_PORT:-5001}:5432"]
    environment: {<<: *store, PATRONI_RAFT_SELF_ADDR: "raft1:2222"}

  raft2:
    <<: *node
    container_name: ${DEMO:-raft}-patroni2
    hostname: patroni2
    depends_on: [voter]
    volumes: ["./patroni.yml:/etc/patroni/patroni.yml:ro", "raft2:/var/lib/postgresql"]
    ports: ["127.0.0.1:${SECOND_PORT:-5002}:5432"]
    environment: {<<: *store, PATRONI_RAFT_SELF_ADDR: "raft2:2222"}

  voter:
    <<: *node
    container_name: ${DEMO:-raft}-voter
    hostname: voter
    command: patroni_raft_controller
    volumes: ["voter:/var/lib/postgresql"]
    healthcheck: {disable: true}
    environment: {<<: *store, PATRONI_RAFT_SELF_ADDR: "voter:2222"}

volumes:
  raft1:
  raft2:
  voter:
