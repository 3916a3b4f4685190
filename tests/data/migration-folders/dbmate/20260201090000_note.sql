-- migrate:up transaction:false
ALTER TABLE events ADD COLUMN note String

-- migrate:down
