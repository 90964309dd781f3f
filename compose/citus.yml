# A Citus cluster of three groups with two members each: a coordinator (group 0) and two workers (1 and 2). It has
# one etcd, and HAProxy in front of the coordinator (5000: leader, 5001: replica, 7000: status page).
#   docker build -t patroni .
#   docker compose -f compose/citus.yml up --build -d
# List the members of all groups:
#   docker exec citus-coord1 patronictl list
# Create and fill a table with shards on both workers:
#   export PGURL=postgresql://postgres:demo@127.0.0.1:5000/citus
#   psql $PGURL -c "CREATE TABLE events (id bigserial, at timestamptz DEFAULT now())"
#   psql $PGURL -c "SELECT create_distributed_table('events', 'id')"
#   psql $PGURL -c "INSERT INTO events SELECT FROM generate_series(1, 1000)"
# Switch over worker 1 while rows are inserted. The inserts wait, and none fails.
#   echo 'INSERT INTO events DEFAULT VALUES \watch 0.1' | psql $PGURL
#   docker exec citus-coord1 patronictl switchover --group 1 --force
# `docker start` brings a killed container back. Data is kept in volumes until `docker compose -f compose/citus.yml down -v`.
# docker-compose 1.29 takes the same commands.

x-member: &member
  image: ${IMAGE:-patroni}-citus
  pull_policy: never # coord1 builds the image
  depends_on: [citus-etcd]
  restart: unless-stopped
  stop_grace_period: 1m

x-environment: &environment
  PATRONI_ETCD3_HOST: citus-etcd:2379
  PATRONI_CITUS_DATABASE: citus

x-config: &config ./patroni.yml:/etc/patroni/patroni.yml:ro

services:
  citus-etcd:
    image: ${IMAGE:-patroni}-demo-around
    build:
      context: .
      dockerfile: around.Dockerfile
      args: ["DEBIAN=${DEBIAN:-debian:bookworm-slim}"]
    command: >-
      etcd --name etcd --data-dir /var/lib/etcd
      --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://citus-etcd:2379
    volumes: ["citus-etcd:/var/lib/etcd"]
    restart: unless-stopped

  coord1:
    <<: *member
    build:
      context: .
      dockerfile: citus.Dockerfile
      args: ["PATRONI=${IMAGE:-patroni}"]
    container_name: ${DEMO:-citus}-coord1
    hostname: coord1
    volumes: [*config, "coord1:/var/lib/postgresql"]
    environment: {<<: *environment, PATRONI_CITUS_GROUP: 0}

  coord2:
    <<: *member
    container_name: ${DEMO:-citus}-coord2
    hostname: coord2
    volumes: [*config, "coord2:/var/lib/postgresql"]
    environment: {<<: *environment, PATRONI_CITUS_GROUP: 0}

  work1-1:
    <<: *member
    container_name: ${DEMO:-citus}-work1-1
    hostname: work1-1
    volumes: [*config, "work1-1:/var/lib/postgresql"]
    environment: {<<: *environment, PATRONI_CITUS_GROUP: 1}

  work1-2:
    <<: *member
    container_name: ${DEMO:-citus}-work1-2
    hostname: work1-2
    volumes: [*config, "work1-2:/var/lib/postgresql"]
    environment: {<<: *environment, PATRONI_CITUS_GROUP: 1}

  work2-1:
    <<: *member
    container_name: ${DEMO:-citus}-work2-1
    hostname: work2-1
    volumes: [*config, "work2-1:/var/lib/postgresql"]
    environment: {<<: *environment, PATRONI_CITUS_GROUP: 2}

  work2-2:
    <<: *member
    container_name: ${DEMO:-citus}-work2-2
    hostname: work2-2
    volumes: [*config, "work2-2:/var/lib/postgresql"]
    environment: {<<: *environment, PATRONI_CITUS_GROUP: 2}

  haproxy:
    image: ${IMAGE:-patroni}-demo-around
    pull_policy: never
    depends_on: [coord1, coord2, work1-1, work1-2, work2-1, work2-2]
    command: haproxy -W -db -f /etc/haproxy/haproxy.cfg
    environment: {DEMO: "${DEMO:-citus}"}
    volumes: ["./citus-haproxy.cfg:/etc/haproxy/haproxy.cfg:ro"]
    ports:
      - "127.0.0.1:${PRIMARY_PORT:-5000}:5000"
      - "127.0.0.1:${REPLICA_PORT:-5001}:5001"
      - "127.0.0.1:${STATS_PORT:-7000}:7000"
    restart: unless-stopped

volumes:
  citus-etcd:
  coord1:
  coord2:
  work1-1:
  work1-2:
  work2-1:
  work2-2:
