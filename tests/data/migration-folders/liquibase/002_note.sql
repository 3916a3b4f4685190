--liquibase formatted sql
--changeset team:note
ALTER TABLE ${DATABASE}.events ADD COLUMN note String;
