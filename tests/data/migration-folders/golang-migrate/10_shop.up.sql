ALTER TABLE events ON CLUSTER main ADD COLUMN shop String AFTER note;
ALTER TABLE events ON CLUSTER main ADD INDEX by_shop shop TYPE set(10);
