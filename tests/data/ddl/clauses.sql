CREATE TABLE events (
    id UInt64 COMMENT 'it''s' CODEC(Delta, ZSTD), at DateTime('UTC') CODEC(DoubleDelta), day MATERIALIZED toDate(at),
    `$a` VARCHAR(9) NULL, raw String EPHEMERAL, size DEFAULT length(raw), twice ALIAS id * 2,
    tags Nested(key LowCardinality(String), value Decimal64(2)), place Tuple(x Float32, y Float32),
    score Decimal(9, 2) STATISTICS(minmax) SETTINGS (max_compress_block_size = 65536), code FixedString(2), fine DateTime64(3),
    INDEX by_size (size, id) TYPE minmax, INDEX by_key tags.key TYPE bloom_filter(0.01) GRANULARITY 4,
    CONSTRAINT positive CHECK id > 0, CONSTRAINT small ASSUME size < 100, PROJECTION by_day (SELECT day, count() GROUP BY day)
) ENGINE = MergeTree PARTITION BY toYYYYMM(day) ORDER BY (day, cityHash64(id)) SAMPLE BY cityHash64(id)
SETTINGS min_bytes_for_wide_part = 0, ratio_of_defaults_for_sparse_serialization = 0.5, storage_policy = 'default' COMMENT 'raw';
SHOW CREATE TABLE events;
SELECT name, type, position, default_kind, default_expression, comment, compression_codec, is_in_partition_key,
    is_in_sorting_key, is_in_primary_key, is_in_sampling_key, character_octet_length, numeric_precision, numeric_scale,
    datetime_precision FROM system.columns WHERE database = 'd' ORDER BY position;
SELECT table, name, type, type_full, expr, granularity FROM system.data_skipping_indices WHERE database = 'd';
INSERT INTO events (id, at, raw) VALUES (1, 86400, 'abc');
INSERT INTO events (id) VALUES (0);
SELECT id, day, size, twice, `$a` FROM events;
SELECT engine, create_table_query, engine_full, partition_key, sorting_key, sampling_key, total_rows, active_parts,
    total_marks, comment FROM system.tables WHERE database = 'd';
CREATE TABLE copy AS events;
SHOW CREATE TABLE copy;
CREATE TABLE other_engine AS events ENGINE = Null;
SHOW CREATE TABLE other_engine;
CREATE TABLE other_key AS events ENGINE = MergeTree PARTITION BY day;
SELECT partition_key, sorting_key, sampling_key FROM system.tables WHERE database = 'd' AND name = 'other_key';
CREATE TABLE inline (a Int PRIMARY KEY, b TEXT PRIMARY KEY);
SHOW CREATE TABLE inline;
CREATE TABLE unsorted (a Int8) SETTINGS allow_suspicious_codecs = 1, index_granularity = 64;
SHOW CREATE TABLE unsorted;
ALTER TABLE unsorted MODIFY SETTING min_rows_for_wide_part = 5;
ALTER TABLE unsorted MODIFY SETTING min_rows_for_wide_part = 'many';
ALTER TABLE unsorted MODIFY SETTING index_granularity_bytes = 5000;
ALTER TABLE unsorted MODIFY SETTING no_such_setting = 1;
SHOW CREATE TABLE unsorted;
ALTER TABLE unsorted RESET SETTING min_rows_for_wide_part;
SHOW CREATE TABLE unsorted;
CREATE TABLE descending (a Int8, b Nullable(Float32)) ORDER BY (a, b DESC) SETTINGS allow_nullable_key = 1;
INSERT INTO descending VALUES (1, 1), (1, 2), (1, NULL), (1, nan), (0, 0);
SELECT * FROM descending;
