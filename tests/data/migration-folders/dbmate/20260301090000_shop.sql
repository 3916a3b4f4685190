-- migrate:up
ALTER TABLE events ADD COLUMN shop String AFTER note

-- migrate:down
DROP TABLE events

-- migrate:up
ALTER TABLE events ADD INDEX by_shop shop TYPE set(10)

-- migrate:down
