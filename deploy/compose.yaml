# Three nodes on one machine; each keeps a copy of every key on a volume of its own. docs/CONTAINERS.md explains it.
#
#   export GRIDKV_PASSWORD=...                              # or a line of deploy/.env
#   docker compose -f deploy/compose.yaml up --build --wait
#   REDISCLI_AUTH=$GRIDKV_PASSWORD redis-cli -p 7001        # or 7002, or 7003
#
# After a change, `up` replaces all three at once. A cluster on disk is away meanwhile, and one in memory loses its data.
# To avoid both: `up --no-deps --wait node1`, and so on.

name: gridkv

x-container: &container
  image: ${GRIDKV_IMAGE:-localhost/gridkv}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  # The service `secret` has built or fetched the image.
  pull_policy: never
  depends_on:
    secret:
      condition: service_completed_successfully
  # The node derives `maxmemory` from it.
  mem_limit: ${GRIDKV_MEM_LIMIT:-512m}
  restart: unless-stopped
  # A node hands over what only it has, for `shutdown_timeout` at most: a minute.
  stop_grace_period: 70s

x-settings: &settings
  GRIDKV_REQUIREPASS: &password ${GRIDKV_PASSWORD:?choose a password for Redis clients}
  # For `docker compose exec node1 gridkv-node admin status`.
  GRIDKV_PASSWORD: *password
  GRIDKV_SECRET_FILE: /secrets/cluster.secret
  GRIDKV_PEER_LISTEN: 0.0.0.0:7380
  GRIDKV_SEED: node1:7380,node2:7380,node3:7380
  GRIDKV_EXPECT_NODES: "3"
  GRIDKV_CORES: ${GRIDKV_CORES:-1}
  # These two pass only if you set them. Otherwise a node follows its cluster, so that a newer copy of this file leaves
  # a cluster as it is.
  GRIDKV_BACKEND:
  GRIDKV_SERVER_MODE:

services:
  # Makes the cluster's secret at the first start, and ends.
  secret:
    <<: *container
    build: ..
    command: [secret, init, /secrets/cluster.secret]
    volumes: ["${GRIDKV_SECRETS:-secrets}:/secrets"]
    network_mode: none
    healthcheck:
      disable: true

  node1:
    <<: *node
    hostname: node1
    volumes: ["node1:/data", &secrets "${GRIDKV_SECRETS:-secrets}:/secrets:ro"]
    ports: ["${GRIDKV_HOST:-127.0.0.1}:7001:7379"]
    environment:
      <<: *settings
      GRIDKV_ADVERTISE_CLIENT: ${GRIDKV_HOST:-127.0.0.1}:7001

  node2:
    <<: *node
    hostname: node2
    volumes: ["node2:/data", *secrets]
    ports: ["${GRIDKV_HOST:-127.0.0.1}:7002:7379"]
    environment:
      <<: *settings
      GRIDKV_ADVERTISE_CLIENT: ${GRIDKV_HOST:-127.0.0.1}:7002

  node3:
    <<: *node
    hostname: node3
    volumes: ["node3:/data", *secrets]
    ports: ["${GRIDKV_HOST:-127.0.0.1}:7003:7379"]
    environment:
      <<: *settings
      GRIDKV_ADVERTISE_CLIENT: ${GRIDKV_HOST:-127.0.0.1}:7003

volumes:
  secrets:
  node1:
  node2:
  node3:
