# Copy to .github/workflows/verify-server.yml, and replace the schema and the loader with yours.
name: Verify the loader on ClickHouse

on:
  pull_request:

permissions:
  contents: read

jobs:
  verify:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    services:
      clickhouse:
        image: clickhouse/clickhouse-server:25.8
        env:
          CLICKHOUSE_SKIP_USER_SETUP: "1" # no password, so the ports are on loopback
        ports: ["127.0.0.1:8123:8123", "127.0.0.1:9000:9000"]
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - name: Install chsim and the loader's dependencies
        run: python -m pip install vendor/clickhouse_sim-*.whl clickhouse-connect
      - name: Start Keeper inside the server, for replicated tables
        env:
          CONTAINER: ${{ job.services.clickhouse.id }}
        run: |
          cat > keeper.yaml <<'END'
          keeper_server:
            tcp_port: 9181
            server_id: 1
            log_storage_path: /var/lib/clickhouse/coordination/log
            snapshot_storage_path: /var/lib/clickhouse/coordination/snapshots
            raft_configuration:
              server: {id: 1, hostname: localhost, port: 9234}
          zookeeper:
            node: {host: localhost, port: 9181}
          macros: {shard: "01", replica: r1}
          END
          docker cp keeper.yaml "$CONTAINER:/etc/clickhouse-server/config.d/"
          docker restart "$CONTAINER"
          curl --fail --silent --retry 60 --retry-delay 1 --retry-all-errors http://localhost:8123 \
            --data "SELECT count() FROM system.zookeeper WHERE path = '/'"
      # One server has no replica that could lag, so the model tests that, with the defaults of the same release.
      - name: Verify on the model
        run: |
          chsim verify --clickhouse-version 25.8 --schema examples/schema.sql --key events=id \
            -- python examples/fresh_timestamp_fixed.py
      # needs-model may be accepted only because the step above has passed.
      - name: Verify on ClickHouse
        run: |
          chsim verify --against http://localhost:8123 --accept needs-model \
            --schema examples/schema.sql --key events=id -- python examples/fresh_timestamp_fixed.py
