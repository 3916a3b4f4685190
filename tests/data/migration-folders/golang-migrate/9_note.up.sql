ALTER TABLE events ON CLUSTER main ADD COLUMN note String COMMENT 'free text; may be empty';
