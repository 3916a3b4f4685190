# Copy to .github/workflows/verify-source.yml, and replace the folder and the dependencies with yours.
name: Verify the loader with its source

on:
  pull_request:

permissions:
  contents: read

jobs:
  verify:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    services:
      postgres:
        image: postgres:17
        env:
          POSTGRES_HOST_AUTH_METHOD: trust # no password, so the port is on loopback
        ports: ["127.0.0.1:5432:5432"]
        options: --health-cmd "pg_isready --host 127.0.0.1" --health-interval 2s --health-retries 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - name: Install chsim and the loader's dependencies
        run: python -m pip install vendor/clickhouse_sim-*.whl clickhouse-connect "psycopg[binary]"
      - name: Verify
        env:
          # chsim.toml names this variable as the source. The loader can reach no other service.
          POSTGRES_URL: postgresql://postgres@127.0.0.1:5432/postgres
        run: chsim verify --config examples/sources/postgres/chsim.toml
