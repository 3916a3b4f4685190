-- A partition log written by commit 9ab3d30. Do not regenerate it with a later version.
-- Output of pg_dump --inserts --no-owner -n partition_log, without comments and psql commands.
SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;
CREATE SCHEMA partition_log;
CREATE FUNCTION partition_log.log_now() RETURNS bigint
    LANGUAGE sql
    AS $$ SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::BIGINT $$;
CREATE FUNCTION partition_log.log_push_one_v1(p_partition bigint, p_hashes bytea, p_verified bigint, p_window bigint, p_body bytea, OUT status text, OUT base_offset bigint, OUT created_at bigint, OUT duplicates bigint[]) RETURNS record
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_count CONSTANT BIGINT := octet_length(p_hashes) / 16;
    v_last BIGINT;
    v_txns_start BIGINT;
    v_written_at BIGINT;
    v_from BIGINT;
BEGIN
    IF v_count = 0 OR octet_length(p_hashes) % 16 <> 0 THEN
        RAISE EXCEPTION 'a segment has 16 bytes a message, and at least one: % bytes', octet_length(p_hashes);
    END IF;
    -- The partition's write serializer; whoever holds it already takes it again for nothing.
    SELECT p.last_offset, p.txns_start, p.written_at INTO v_last, v_txns_start, v_written_at
    FROM log_partitions p WHERE p.id = p_partition
    FOR UPDATE;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'there is no partition %', p_partition;
    END IF;
    created_at := greatest(log_now(), v_written_at);
    v_from := greatest(coalesce(p_verified, -1), v_txns_start - 1);
    IF p_window > 0 AND v_last > v_from THEN
        SELECT array_agg(d.original ORDER BY ih.idx) INTO duplicates
        FROM log_unnest_hashes(p_hashes) ih
        LEFT JOIN (
            SELECT wanted.idx, min(t.base_offset + th.idx) AS original
            FROM log_txns t
            CROSS JOIN LATERAL log_unnest_hashes(t.hashes) th
            JOIN log_unnest_hashes(p_hashes) wanted ON wanted.h = th.h
            WHERE t.partition_id = p_partition
                AND t.end_offset > v_from
                AND t.created_at >= log_push_one_v1.created_at - p_window * 1000000
            GROUP BY wanted.idx
        ) d ON d.idx = ih.idx
        HAVING count(d.original) > 0;
        IF duplicates IS NOT NULL THEN
            status := 'duplicate';
            RETURN;
        END IF;
    END IF;
    status := 'queued';
    base_offset := v_last + 1;
    UPDATE log_partitions p SET last_offset = v_last + v_count, written_at = log_push_one_v1.created_at
    WHERE p.id = p_partition;
    INSERT INTO log_segments VALUES
        (p_partition, v_last + v_count, log_push_one_v1.base_offset, log_push_one_v1.created_at, p_body);
    -- Whatever the window: acknowledgements resolve through it.
    INSERT INTO log_txns VALUES
        (p_partition, v_last + v_count, log_push_one_v1.base_offset, log_push_one_v1.created_at, p_hashes);
END
$$;
CREATE FUNCTION partition_log.log_unnest_hashes(hashes bytea) RETURNS TABLE(idx integer, h bytea)
    LANGUAGE sql IMMUTABLE STRICT
    AS $_$ SELECT i, substring(whole.hashes FROM i * 16 + 1 FOR 16)
        -- Fetched once: every substring of a long value that is stored would look it up anew.
        FROM (SELECT $1 || ''::BYTEA AS hashes OFFSET 0) whole, generate_series(0, length($1) / 16 - 1) AS i $_$;
SET default_tablespace = '';
SET default_table_access_method = heap;
CREATE TABLE partition_log.log_consumers (
    partition_id bigint NOT NULL,
    consumer_group text NOT NULL,
    acked_upto bigint NOT NULL,
    acked_above text NOT NULL,
    leased_until bigint NOT NULL,
    leased_upto bigint NOT NULL,
    delivered_upto bigint NOT NULL
);
CREATE TABLE partition_log.log_partitions (
    id bigint NOT NULL,
    queue text NOT NULL,
    name text NOT NULL,
    last_offset bigint DEFAULT '-1'::integer NOT NULL,
    txns_start bigint DEFAULT 0 NOT NULL,
    log_start bigint DEFAULT 0 NOT NULL,
    written_at bigint DEFAULT 0 NOT NULL
);
ALTER TABLE partition_log.log_partitions ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME partition_log.log_partitions_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE partition_log.log_segments (
    partition_id bigint NOT NULL,
    end_offset bigint NOT NULL,
    base_offset bigint NOT NULL,
    created_at bigint NOT NULL,
    body bytea NOT NULL
);
CREATE TABLE partition_log.log_txns (
    partition_id bigint NOT NULL,
    end_offset bigint NOT NULL,
    base_offset bigint NOT NULL,
    created_at bigint NOT NULL,
    hashes bytea NOT NULL
);
CREATE TABLE partition_log.queues (
    name text NOT NULL,
    dedup_window_seconds bigint DEFAULT 3600 NOT NULL,
    retention_seconds bigint DEFAULT 0 NOT NULL
);
INSERT INTO partition_log.log_consumers VALUES (1, 'billing', 1, '[3]', 1798170588730164, 3, 3);
INSERT INTO partition_log.log_partitions OVERRIDING SYSTEM VALUE VALUES (1, 'orders', 'eu', 5, 0, 0, 1798170587702793);
INSERT INTO partition_log.log_partitions OVERRIDING SYSTEM VALUE VALUES (2, 'orders', 'süd', 5, 0, 0, 1798170587710623);
INSERT INTO partition_log.log_partitions OVERRIDING SYSTEM VALUE VALUES (3, 'audit', 'Default', 1, 0, 0, 1798170587724315);
INSERT INTO partition_log.log_segments VALUES (1, 2, 0, 1798170587694716, '\x5b5b2264656231613239662d333636632d346637322d623164642d306432643934643666343730222c226f726465722d30222c7b226e223a302c22746f223a226575227d5d2c5b2239616330363636362d343330612d346635302d613832362d336461636361616532663433222c226f726465722d31222c7b226e223a312c22746f223a226575227d5d2c5b2232306362396264652d353562662d343137662d383838642d666465616334346666666239222c226f726465722d32222c7b226e223a322c22746f223a226575227d5d5d');
INSERT INTO partition_log.log_segments VALUES (1, 5, 3, 1798170587702793, '\x5b5b2261613438363935632d363031382d343663392d626337652d326539356439373537363264222c226f726465722d33222c7b226e223a332c22746f223a226575227d5d2c5b2262323432643764612d356366342d346266332d616430642d316530333762366530386136222c226f726465722d34222c7b226e223a342c22746f223a226575227d5d2c5b2231353531306661392d306162392d346361302d616232342d383539643337393933376136222c226f726465722d35222c7b226e223a352c22746f223a226575227d5d5d');
INSERT INTO partition_log.log_segments VALUES (2, 2, 0, 1798170587708012, '\x5b5b2236353436663961392d386633302d346232632d616238312d313364666261353335613666222c226f726465722d30222c7b226e223a302c22746f223a22735c753030666364227d5d2c5b2231393235323031342d396166372d346537332d386361312d613833636536613332303863222c226f726465722d31222c7b226e223a312c22746f223a22735c753030666364227d5d2c5b2233656131303035662d646437302d346435622d393666392d343937366230383733643066222c226f726465722d32222c7b226e223a322c22746f223a22735c753030666364227d5d5d');
INSERT INTO partition_log.log_segments VALUES (2, 5, 3, 1798170587710623, '\x5b5b2239336633373365352d323363632d343264322d386534632d646565646230313837356534222c226f726465722d33222c7b226e223a332c22746f223a22735c753030666364227d5d2c5b2266636636653361362d613164612d343635652d386334332d383737383134666131353365222c226f726465722d34222c7b226e223a342c22746f223a22735c753030666364227d5d2c5b2232616230333765642d666635652d343564322d386336622d303032373339373738646264222c226f726465722d35222c7b226e223a352c22746f223a22735c753030666364227d5d5d');
INSERT INTO partition_log.log_segments VALUES (3, 0, 0, 1798170587720573, '\x5b5b2235343533666636622d626363302d346466652d626462352d313538623239623861636634222c2261222c315d5d');
INSERT INTO partition_log.log_segments VALUES (3, 1, 1, 1798170587724315, '\x5b5b2233383034663332312d396336342d343563622d623431362d646336353534663439663939222c2261222c325d5d');
INSERT INTO partition_log.log_txns VALUES (1, 2, 0, 1798170587694716, '\x1102676ffe45f4e1ea9fd02165563ed25a8a409613f90ad0af63a0f835ca67461cbdee858edc584d751a3d2bcd11178a');
INSERT INTO partition_log.log_txns VALUES (1, 5, 3, 1798170587702793, '\x13b6297ae1544fc927366d1aaaa3280549df182470a5fa44c9af6b0c33722d7dbf1aa6122b94e750a70711fa4cb6287f');
INSERT INTO partition_log.log_txns VALUES (2, 2, 0, 1798170587708012, '\x1102676ffe45f4e1ea9fd02165563ed25a8a409613f90ad0af63a0f835ca67461cbdee858edc584d751a3d2bcd11178a');
INSERT INTO partition_log.log_txns VALUES (2, 5, 3, 1798170587710623, '\x13b6297ae1544fc927366d1aaaa3280549df182470a5fa44c9af6b0c33722d7dbf1aa6122b94e750a70711fa4cb6287f');
INSERT INTO partition_log.log_txns VALUES (3, 0, 0, 1798170587720573, '\xa96faf705af16834e6c632b61e964e1f');
INSERT INTO partition_log.log_txns VALUES (3, 1, 1, 1798170587724315, '\xa96faf705af16834e6c632b61e964e1f');
INSERT INTO partition_log.queues VALUES ('orders', 316224000, 0);
INSERT INTO partition_log.queues VALUES ('audit', 0, 316224000);
SELECT pg_catalog.setval('partition_log.log_partitions_id_seq', 3, true);
ALTER TABLE ONLY partition_log.log_consumers
    ADD CONSTRAINT log_consumers_pkey PRIMARY KEY (partition_id, consumer_group);
ALTER TABLE ONLY partition_log.log_partitions
    ADD CONSTRAINT log_partitions_pkey PRIMARY KEY (id);
ALTER TABLE ONLY partition_log.log_partitions
    ADD CONSTRAINT log_partitions_queue_name_key UNIQUE (queue, name);
ALTER TABLE ONLY partition_log.log_segments
    ADD CONSTRAINT log_segments_pkey PRIMARY KEY (partition_id, end_offset);
ALTER TABLE ONLY partition_log.log_txns
    ADD CONSTRAINT log_txns_pkey PRIMARY KEY (partition_id, end_offset);
ALTER TABLE ONLY partition_log.queues
    ADD CONSTRAINT queues_pkey PRIMARY KEY (name);
