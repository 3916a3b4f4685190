-- +goose NO TRANSACTION
-- +goose up
ALTER TABLE events ADD COLUMN note String;

-- +goose down
ALTER TABLE events DROP COLUMN note;
