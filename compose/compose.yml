# Three members, three etcd servers, and HAProxy (5000: leader, 5001: replicas, 7000: status page).
#   docker compose -f compose/compose.yml up --build -d
#   docker exec demo-patroni1 patronictl list
#   psql postgresql://postgres:demo@127.0.0.1:5000/postgres
# Kill the leader, watch another member take over within seconds, and bring the container back as a standby:
#   docker kill demo-patroni1
#   docker exec demo-patroni2 patronictl list
#   docker start demo-patroni1
# After `docker rm -f`, `docker compose -f compose/compose.yml up -d` creates it again on its volume.
# Add members, which serve reads on port 5001 and can become the leader:
#   docker compose -f compose/compose.yml up -d --scale more=2
#   docker run -d --network compose_default --network-alias more -e PATRONI_ETCD3_HOSTS=etcd1:2379,etcd2:2379,etcd3:2379 \
#       -v "$PWD/compose/patroni.yml:/etc/patroni/patroni.yml:ro" patroni
# Data is kept in volumes until `docker compose -f compose/compose.yml down -v`. docker-compose 1.29 takes the same commands.

x-member: &member
  image: ${IMAGE:-patroni}
  pull_policy: never # patroni1 builds the image
  depends_on: [etcd1, etcd2, etcd3]
  restart: unless-stopped
  stop_grace_period: 1m
  environment:
    PATRONI_ETCD3_HOSTS: etcd1:2379,etcd2:2379,etcd3:2379

x-etcd: &etcd
  image: ${IMAGE:-patroni}-demo-around
  pull_policy: never # etcd1 builds the image
  restart: unless-stopped
  environment:
    ETCD_DATA_DIR: /var/lib/etcd
    ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379

services:
  etcd1:
    <<: *etcd
    build:
      context: .
      dockerfile: around.Dockerfile
      args: ["DEBIAN=${DEBIAN:-debian:bookworm-slim}"]
    command: etcd --name etcd1 --initial-advertise-peer-urls http://etcd1:2380 --advertise-client-urls http://etcd1:2379
    volumes: ["etcd1:/var/lib/etcd"]

  etcd2:
    <<: *etcd
    command: etcd --name etcd2 --initial-advertise-peer-urls http://etcd2:2380 --advertise-client-urls http://etcd2:2379
    volumes: ["etcd2:/var/lib/etcd"]

  etcd3:
    <<: *etcd
    command: etcd --name etcd3 --initial-advertise-peer-urls http://etcd3:2380 --advertise-client-urls http://etcd3:2379
    volumes: ["etcd3:/var/lib/etcd"]

  # A fixed container name prevents scaling, because two members cannot share a volume.
  patroni1:
    <<: *member
    build:
      context: ..
      args: ["DEBIAN=${DEBIAN:-debian:bookworm-slim}", "RUST=${RUST:-rust:1-slim-bookworm}"]
    container_name: ${DEMO:-demo}-patroni1
    hostname: patroni1
    volumes: ["./patroni.yml:/etc/patroni/patroni.yml:ro", "patroni1:/var/lib/postgresql"]

  patroni2:
    <<: *member
    container_name: ${DEMO:-demo}-patroni2
    hostname: patroni2
    volumes: ["./patroni.yml:/etc/patroni/patroni.yml:ro", "patroni2:/var/lib/postgresql"]

  patroni3:
    <<: *member
    container_name: ${DEMO:-demo}-patroni3
    hostname: patroni3
    volumes: ["./patroni.yml:/etc/patroni/patroni.yml:ro", "patroni3:/var/lib/postgresql"]

  # `--scale more=N`: members without a volume, named after their containers.
  more:
    <<: *member
    scale: 0
    volumes: ["./patroni.yml:/etc/patroni/patroni.yml:ro"]

  haproxy:
    image: ${IMAGE:-patroni}-demo-around
    pull_policy: never
    depends_on: [patroni1, patroni2, patroni3]
    command: haproxy -W -db -f /etc/haproxy/haproxy.cfg
    environment: {DEMO: "${DEMO:-demo}"}
    volumes: ["./haproxy.cfg:/etc/haproxy/haproxy.cfg:ro"]
    ports:
      - "127.0.0.1:${PRIMARY_PORT:-5000}:5000"
      - "127.0.0.1:${REPLICA_PORT:-5001}:5001"
      - "127.0.0.1:${STATS_PORT:-7000}:7000"
    restart: unless-stopped

volumes:
  etcd1:
  etcd2:
  etcd3:
  patroni1:
  patroni2:
  patroni3:
