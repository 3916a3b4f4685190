ALTER TABLE events ADD COLUMN note String; -- not {{yet}} used; see ${TICKET}
