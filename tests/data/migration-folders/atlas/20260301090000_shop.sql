ALTER TABLE events ADD COLUMN shop String AFTER note;
ALTER TABLE events ADD INDEX by_shop shop TYPE set(10);
