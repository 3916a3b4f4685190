# Merge the rows of this run's PostgreSQL table into shop.items.
export INGESTR_DISABLE_TELEMETRY=true
exec ingestr ingest --yes --progress log --source-uri "$WRITER_SOURCE" --source-table "$CHSIM_RUN_ID.items" \
    --dest-uri "clickhouse://default@$CLICKHOUSE_HOST:$CLICKHOUSE_NATIVE_PORT/default" --dest-table shop.items \
    --incremental-strategy merge --primary-key id --incremental-key updated --interval-start 2024-01-02
