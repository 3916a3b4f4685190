# Three replicas and an ensemble of three Apache ZooKeepers. From the root of the checkout:
#   docker compose -f compose/compose.zookeeper.yaml up --build --detach --wait
#   chsim status --dir compose/zookeeper

name: chsim-zookeeper

x-chsim: &chsim
  image: ${CHSIM_IMAGE:-clickhouse-sim}
  build:
    context: ..
    dockerfile: compose/Dockerfile
    args:
      BASE: ${CHSIM_BASE:-python:3.11-slim-bookworm}
      INSTALL: ${CHSIM_INSTALL:-/src}
  environment: {CHSIM_SECRET: "${CHSIM_SECRET:-}", CHSIM_USER: "${CHSIM_USER:-}"}
  init: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [cluster]

x-zookeeper: &zookeeper
  image: ${CHSIM_ZOOKEEPER_IMAGE:-zookeeper:3.8}
  init: true
  networks: [cluster]
  ports: ["127.0.0.1::2181"]

x-ensemble: &ensemble
  ZOO_SERVERS: server.1=zk1:2888:3888;2181 server.2=zk2:2888:3888;2181 server.3=zk3:2888:3888;2181
  ZOO_TICK_TIME: 1500
  ZOO_INIT_LIMIT: 20
  ZOO_SYNC_LIMIT: 10
  ZOO_MAX_CLIENT_CNXNS: 0
  ZOO_ADMINSERVER_ENABLED: "false"
  ZOO_4LW_COMMANDS_WHITELIST: "*"
  ZOO_DATA_DIR: /data
  ZOO_DATA_LOG_DIR: /data

services:
  zk1:
    <<: *zookeeper
    environment:
      <<: *ensemble
      ZOO_MY_ID: 1
    volumes: ["zk1:/data"]
    labels: {chsim.cluster: chsim-compose-zookeeper, chsim.member: zk1}

  zk2:
    <<: *zookeeper
    environment:
      <<: *ensemble
      ZOO_MY_ID: 2
    volumes: ["zk2:/data"]
    labels: {chsim.cluster: chsim-compose-zookeeper, chsim.member: zk2}

  zk3:
    <<: *zookeeper
    environment:
      <<: *ensemble
      ZOO_MY_ID: 3
    volumes: ["zk3:/data"]
    labels: {chsim.cluster: chsim-compose-zookeeper, chsim.member: zk3}

  r1:
    <<: *chsim
    command: >-
      replica serve --name r1 --dir /data --listen 0.0.0.0:9000 --interserver-host r1
      --zookeeper zk1:2181,zk2:2181,zk3:2181 --session-timeout 6
      --http 0.0.0.0:8123 --http-insecure --native 0.0.0.0:9001 --native-insecure
      --peer=r1=r1:9000 --peer=r2=r2:9000 --peer=r3=r3:9000
    depends_on: [zk1, zk2, zk3]
    ports: ["127.0.0.1::9000", "127.0.0.1:${CHSIM_HTTP_R1-8133}:8123", "127.0.0.1:${CHSIM_NATIVE_R1-9010}:9001"]
    volumes: ["r1:/data"]
    labels: {chsim.cluster: chsim-compose-zookeeper, chsim.member: r1}

  r2:
    <<: *chsim
    command: >-
      replica serve --name r2 --dir /data --listen 0.0.0.0:9000 --interserver-host r2
      --zookeeper zk2:2181,zk3:2181,zk1:2181 --session-timeout 6
      --http 0.0.0.0:8123 --http-insecure --native 0.0.0.0:9001 --native-insecure
      --peer=r1=r1:9000 --peer=r2=r2:9000 --peer=r3=r3:9000
    depends_on: [zk1, zk2, zk3]
    ports: ["127.0.0.1::9000", "127.0.0.1:${CHSIM_HTTP_R2-8134}:8123", "127.0.0.1:${CHSIM_NATIVE_R2-9011}:9001"]
    volumes: ["r2:/data"]
    labels: {chsim.cluster: chsim-compose-zookeeper, chsim.member: r2}

  r3:
    <<: *chsim
    command: >-
      replica serve --name r3 --dir /data --listen 0.0.0.0:9000 --interserver-host r3
      --zookeeper zk3:2181,zk1:2181,zk2:2181 --session-timeout 6
      --http 0.0.0.0:8123 --http-insecure --native 0.0.0.0:9001 --native-insecure
      --peer=r1=r1:9000 --peer=r2=r2:9000 --peer=r3=r3:9000
    depends_on: [zk1, zk2, zk3]
    ports: ["127.0.0.1::9000", "127.0.0.1:${CHSIM_HTTP_R3-8135}:8123", "127.0.0.1:${CHSIM_NATIVE_R3-9012}:9001"]
    volumes: ["r3:/data"]
    labels: {chsim.cluster: chsim-compose-zookeeper, chsim.member: r3}

  # chsim within the network: docker compose -f compose/compose.zookeeper.yaml run --rm toolbox sql "SELECT 1"
  toolbox:
    <<: *chsim
    profiles: [toolbox]
    healthcheck: {disable: true}
    volumes: ["./toolbox/zookeeper.json:/cluster/cluster.json:ro"]

networks:
  cluster:
    labels: {chsim.cluster: chsim-compose-zookeeper}

volumes:
  zk1:
  zk2:
  zk3:
  r1:
  r2:
  r3:
