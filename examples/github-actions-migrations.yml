# Copy to .github/workflows/migrations.yml, and replace db/migrations with your folder.
name: Verify the migrations

on:
  pull_request:

permissions:
  contents: read

jobs:
  verify:
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # --since needs the merge base
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - name: Install chsim
        run: python -m pip install vendor/clickhouse_sim-*.whl
      - name: Show each finding beside its statement
        run: |
          cat > "$RUNNER_TEMP/chsim.json" <<'END'
          {"problemMatcher": [{"owner": "chsim", "pattern": [
            {"regexp": "^(\\S+\\.sql):(\\d+): (.+)$", "file": 1, "line": 2, "message": 3}
          ]}]}
          END
          echo "::add-matcher::$RUNNER_TEMP/chsim.json"
      - name: Verify
        run: chsim verify --migration db/migrations --since "origin/$GITHUB_BASE_REF"
