-- The table as an earlier merge leaves it.
CREATE TABLE shop___items (id Int64, name Nullable(String), _dlt_load_id String, _dlt_id String)
ENGINE = MergeTree PRIMARY KEY id;

INSERT INTO shop___items SELECT number, 'old', '1', toString(number) FROM numbers(4);
