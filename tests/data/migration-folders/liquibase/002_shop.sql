--liquibase formatted sql
--changeset team:shop
ALTER TABLE ${DATABASE}.events ADD COLUMN shop String AFTER note
--changeset team:index
ALTER TABLE ${DATABASE}.events ADD INDEX by_shop shop TYPE set(10)
