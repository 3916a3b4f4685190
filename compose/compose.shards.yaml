# Two shards of two replicas, and the embedded coordinator. From the root of the checkout:
#   docker compose -f compose/compose.shards.yaml up --build --detach --wait
#   chsim status --dir compose/shards

name: chsim-shards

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

services:
  coordinator:
    <<: *chsim
    command: coordinator serve --listen 0.0.0.0:2181 --dir /data --tick-ms 1500
    ports: ["127.0.0.1::2181"]
    volumes: ["coordinator:/data"]
    labels: {chsim.cluster: chsim-compose-shards, chsim.member: coordinator}

  r1:
    <<: *chsim
    command: >-
      replica serve --name r1 --dir /data --listen 0.0.0.0:9000 --interserver-host r1
      --zookeeper coordinator:2181 --session-timeout 6
      --layout '{"shards": [{"replicas": ["r1", "r2"]}, {"replicas": ["r3", "r4"]}]}'
      --http 0.0.0.0:8123 --http-insecure --native 0.0.0.0:9001 --native-insecure
      --peer=r1=r1:9000 --peer=r2=r2:9000 --peer=r3=r3:9000 --peer=r4=r4:9000
    depends_on: {coordinator: {condition: service_healthy}}
    ports: ["127.0.0.1::9000", "127.0.0.1:${CHSIM_HTTP_R1-8123}:8123", "127.0.0.1:${CHSIM_NATIVE_R1-9000}:9001"]
    volumes: ["r1:/data"]
    labels: {chsim.cluster: chsim-compose-shards, chsim.member: r1}

  r2:
    <<: *chsim
    command: >-
      replica serve --name r2 --dir /data --listen 0.0.0.0:9000 --interserver-host r2
      --zookeeper coordinator:2181 --session-timeout 6
      --layout '{"shards": [{"replicas": ["r1", "r2"]}, {"replicas": ["r3", "r4"]}]}'
      --http 0.0.0.0:8123 --http-insecure --native 0.0.0.0:9001 --native-insecure
      --peer=r1=r1:9000 --peer=r2=r2:9000 --peer=r3=r3:9000 --peer=r4=r4:9000
    depends_on: {coordinator: {condition: service_healthy}}
    ports: ["127.0.0.1::9000", "127.0.0.1:${CHSIM_HTTP_R2-8124}:8123", "127.0.0.1:${CHSIM_NATIVE_R2-9001}:9001"]
    volumes: ["r2:/data"]
    labels: {chsim.cluster: chsim-compose-shards, chsim.member: r2}

  r3:
    <<: *chsim
    command: >-
      replica serve --name r3 --dir /data --listen 0.0.0.0:9000 --interserver-host r3
      --zookeeper coordinator:2181 --session-timeout 6
      --layout '{"shards": [{"replicas": ["r1", "r2"]}, {"replicas": ["r3", "r4"]}]}'
      --http 0.0.0.0:8123 --http-insecure --native 0.0.0.0:9001 --native-insecure
      --peer=r1=r1:9000 --peer=r2=r2:9000 --peer=r3=r3:9000 --peer=r4=r4:9000
    depends_on: {coordinator: {condition: service_healthy}}
    ports: ["127.0.0.1::9000", "127.0.0.1:${CHSIM_HTTP_R3-8125}:8123", "127.0.0.1:${CHSIM_NATIVE_R3-9002}:9001"]
    volumes: ["r3:/data"]
    labels: {chsim.cluster: chsim-compose-shards, chsim.member: r3}

  r4:
    <<: *chsim
    command: >-
      replica serve --name r4 --dir /data --listen 0.0.0.0:9000 --interserver-host r4
      --zookeeper coordinator:2181 --session-timeout 6
      --layout '{"shards": [{"replicas": ["r1", "r2"]}, {"replicas": ["r3", "r4"]}]}'
      --http 0.0.0.0:8123 --http-insecure --native 0.0.0.0:9001 --native-insecure
      --peer=r1=r1:9000 --peer=r2=r2:9000 --peer=r3=r3:9000 --peer=r4=r4:9000
    depends_on: {coordinator: {condition: service_healthy}}
    ports: ["127.0.0.1::9000", "127.0.0.1:${CHSIM_HTTP_R4-8126}:8123", "127.0.0.1:${CHSIM_NATIVE_R4-9003}:9001"]
    volumes: ["r4:/data"]
    labels: {chsim.cluster: chsim-compose-shards, chsim.member: r4}

networks:
  cluster:
    labels: {chsim.cluster: chsim-compose-shards}

volumes:
  coordinator:
  r1:
  r2:
  r3:
  r4:
