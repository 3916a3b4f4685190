"""The stored functions in PostgreSQL: the shared clock and the push of one segment.

As in Queen MQ, `log_push_one_v1` probes for duplicates and then allocates offsets, both under the row lock.
"""

from __future__ import annotations

LOG_NOW = """CREATE FUNCTION log_now() RETURNS BIGINT LANGUAGE sql VOLATILE AS
    $$ SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::BIGINT $$"""

LOG_UNNEST_HASHES = """CREATE FUNCTION log_unnest_hashes(hashes BYTEA) RETURNS TABLE (idx INT, h BYTEA)
    LANGUAGE sql IMMUTABLE STRICT AS
    $$ SELECT i, substring(whole.hashes FROM i * 16 + 1 FOR 16)
        -- Fetched once: every substring of a long value that is stored would read it again.
        FROM (SELECT $1 || ''::BYTEA AS hashes OFFSET 0) whole, generate_series(0, length($1) / 16 - 1) AS i $$"""

LOG_PUSH_ONE = """CREATE FUNCTION log_push_one_v1(
    p_partition BIGINT,  -- its id
    p_hashes BYTEA,  -- 16 bytes a message
    p_verified BIGINT,  -- the broker has ruled out duplicates up to this offset; -1 if unknown
    p_window BIGINT,  -- in seconds; 0: no probe
    p_body BYTEA,
    OUT status TEXT,  -- queued or duplicate
    OUT base_offset BIGINT,  -- of what was queued
    OUT created_at BIGINT,  -- when that was, and the time of the probe
    OUT duplicates BIGINT[]  -- by place: the original's offset, or NULL
) LANGUAGE plpgsql AS $$
DECLARE
    v_count CONSTANT BIGINT := octet_length(p_hashes) / 16;
    v_last BIGINT;
    v_txns_start BIGINT;
    v_written_at BIGINT;
    v_from BIGINT;
BEGIN
    IF v_count = 0 OR octet_length(p_hashes) % 16 <> 0 THEN
        RAISE EXCEPTION 'p_hashes must be a positive multiple of 16 bytes, not % bytes', octet_length(p_hashes);
    END IF;
    -- The partition's write serializer; a no-op if the caller already holds the lock.
    SELECT p.last_offset, p.txns_start, p.written_at INTO v_last, v_txns_start, v_written_at
    FROM log_partitions p WHERE p.id = p_partition
    FOR UPDATE;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'partition % does not exist', p_partition;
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
$$"""

FUNCTIONS = (LOG_NOW, LOG_UNNEST_HASHES, LOG_PUSH_ONE)
