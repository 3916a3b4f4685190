# Copy to .github/workflows/verify.yml, and replace the schema and the loader with yours.
name: Verify the loader

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

jobs:
  verify:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - name: Install chsim and the loader's dependencies
        run: python -m pip install vendor/clickhouse_sim-*.whl clickhouse-connect
      - name: Verify
        run: |
          mkdir -p reports
          chsim verify --schema examples/schema.sql --key events=id \
            --junit reports/verify.xml --html reports/verify.html \
            -- python examples/fresh_timestamp_fixed.py
      - name: Upload the reports
        if: ${{ !cancelled() }} # also after a failure
        uses: actions/upload-artifact@v7
        with:
          name: verify-reports
          path: reports/
          retention-days: 14
