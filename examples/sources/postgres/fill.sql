CREATE SCHEMA :run;
CREATE TABLE :run.outbox AS SELECT id, 'event ' || id AS name FROM generate_series(1, 9) AS id;
