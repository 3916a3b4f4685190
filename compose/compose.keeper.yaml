# Three replicas and three ClickHouse Keepers. From the root of the checkout:
#   docker compose -f compose/compose.keeper.yaml up --build --detach --wait
#   chsim status --dir compose/keeper

name: chsim-keeper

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

x-keeper: &keeper
  image: ${CHSIM_KEEPER_IMAGE:-clickhouse/clickhouse-keeper:25.8-alpine}
  init: true
  networks: [cluster]
  ports: ["127.0.0.1::9181"]

services:
  keeper1:
    <<: *keeper
    environment:
      KEEPER_SERVER_ID: 1
    volumes: ["keeper1:/var/lib/clickhouse", "./keeper.xml:/etc/clickhouse-keeper/keeper_config.xml:ro"]
    labels: {chsim.cluster: chsim-compose-keeper, chsim.member: keeper1}

  keeper2:
    <<: *keeper
    environment:
      KEEPER_SERVER_ID: 2
    volumes: ["keeper2:/var/lib/clickhouse", "./keeper.xml:/etc/clickhouse-keeper/keeper_config.xml:ro"]
    labels: {chsim.cluster: chsim-compose-keeper, chsim.member: keeper2}

  keeper3:
    <<: *keeper
    environment:
      KEEPER_SERVER_ID: 3
    volumes: ["keeper3:/var/lib/clickhouse", "./keeper.xml:/etc/clickhouse-keeper/keeper_config.xml:ro"]
    labels: {chsim.cluster: chsim-compose-keeper, chsim.member: keeper3}

  r1:
    <<: *chsim
    command: >-
      replica serve --name r1 --dir /data --listen 0.0.0.0:9000 --interserver-host r1
      --zookeeper keeper1:9181,keeper2:9181,keeper3:9181 --session-timeout 6
      --http 0.0.0.0:8123 --http-insecure --native 0.0.0.0:9001 --native-insecure
      --peer=r1=r1:9000 --peer=r2=r2:9000 --peer=r3=r3:9000
    depends_on: [keeper1, keeper2, keeper3]
    ports: ["127.0.0.1::9000", "127.0.0.1:${CHSIM_HTTP_R1-8143}:8123", "127.0.0.1:${CHSIM_NATIVE_R1-9020}:9001"]
    volumes: ["r1:/data"]
    labels: {chsim.cluster: chsim-compose-keeper, chsim.member: r1}

  r2:
    <<: *chsim
    command: >-
      replica serve --name r2 --dir /data --listen 0.0.0.0:9000 --interserver-host r2
      --zookeeper keeper2:9181,keeper3:9181,keeper1:9181 --session-timeout 6
      --http 0.0.0.0:8123 --http-insecure --native 0.0.0.0:9001 --native-insecure
      --peer=r1=r1:9000 --peer=r2=r2:9000 --peer=r3=r3:9000
    depends_on: [keeper1, keeper2, keeper3]
    ports: ["127.0.0.1::9000", "127.0.0.1:${CHSIM_HTTP_R2-8144}:8123", "127.0.0.1:${CHSIM_NATIVE_R2-9021}:9001"]
    volumes: ["r2:/data"]
    labels: {chsim.cluster: chsim-compose-keeper, chsim.member: r2}

  r3:
    <<: *chsim
    command: >-
      replica serve --name r3 --dir /data --listen 0.0.0.0:9000 --interserver-host r3
      --zookeeper keeper3:9181,keeper1:9181,keeper2:9181 --session-timeout 6
      --http 0.0.0.0:8123 --http-insecure --native 0.0.0.0:9001 --native-insecure
      --peer=r1=r1:9000 --peer=r2=r2:9000 --peer=r3=r3:9000
    depends_on: [keeper1, keeper2, keeper3]
    ports: ["127.0.0.1::9000", "127.0.0.1:${CHSIM_HTTP_R3-8145}:8123", "127.0.0.1:${CHSIM_NATIVE_R3-9022}:9001"]
    volumes: ["r3:/data"]
    labels: {chsim.cluster: chsim-compose-keeper, chsim.member: r3}

  # chsim within the network: docker compose -f compose/compose.keeper.yaml run --rm toolbox sql "SELECT 1"
  toolbox:
    <<: *chsim
    profiles: [toolbox]
    healthcheck: {disable: true}
    volumes: ["./toolbox/keeper.json:/cluster/cluster.json:ro"]

networks:
  cluster:
    labels: {chsim.cluster: chsim-compose-keeper}

volumes:
  keeper1:
  keeper2:
  keeper3:
  r1:
  r2:
  r3:
