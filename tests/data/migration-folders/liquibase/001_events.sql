--liquibase formatted sql
--changeset team:events
CREATE TABLE ${DATABASE}.events (id UInt64, day Date, amount UInt64) ENGINE = MergeTree ORDER BY id
--rollback DROP TABLE ${DATABASE}.events;
