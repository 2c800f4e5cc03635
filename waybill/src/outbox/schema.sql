-- Waybill's outbox, version @version@. This one statement installs it, or upgrades an earlier
-- version with its rows and grants. It changes nothing if a later version is installed.
DO $outbox$
DECLARE
    installed integer := 0;
BEGIN
    -- Several replicas of an application may run their migrations at once.
    PERFORM pg_advisory_xact_lock(hashtext('waybill outbox sql'), 0);
    -- CREATE would need the right to create schemas even if this one exists. Under repeatable read,
    -- the query misses a schema that another migration has made while this one waited.
    IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = '@name@') THEN
        CREATE SCHEMA IF NOT EXISTS @schema@;
    END IF;
    IF to_regclass('@schema@.outbox_version') IS NOT NULL THEN
        SELECT version INTO installed FROM @schema@.outbox_version;
    END IF;
    IF installed > @version@ THEN
        RETURN;
    END IF;

    IF to_regclass('@schema@.outbox') IS NULL THEN
        CREATE TABLE @schema@.outbox (
            queue text COLLATE "C" NOT NULL,
            -- Orders the rows. It is neither a cursor nor the id of a job.
            number bigint GENERATED ALWAYS AS IDENTITY,
            -- The fields of a send over HTTP, except for the body.
            fields jsonb NOT NULL,
            -- Text, because jsonb would reorder keys and refuse the null character.
            body text NOT NULL,
            created timestamptz NOT NULL DEFAULT clock_timestamp(),
            PRIMARY KEY (queue, number)
        ) WITH (
            -- The table is mostly empty, and its truncation would block sends.
            autovacuum_vacuum_scale_factor = 0,
            autovacuum_vacuum_threshold = 10000,
            vacuum_truncate = false
        );
    END IF;
    IF to_regclass('@schema@.outbox_rejected') IS NULL THEN
        CREATE TABLE @schema@.outbox_rejected (
            queue text COLLATE "C" NOT NULL,
            number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
            fields jsonb NOT NULL,
            body text NOT NULL,
            created timestamptz NOT NULL,
            error text NOT NULL
        );
    END IF;

    -- Returns the queues that have rows. It skips through the index, so that the backlog of one
    -- queue costs the others nothing, whatever the table's statistics say.
    CREATE OR REPLACE FUNCTION @schema@.outbox_queues()
    RETURNS TABLE (name text, oldest timestamptz) LANGUAGE plpgsql STABLE
    SET enable_seqscan = off SET enable_sort = off SET jit = off AS $queues$
    BEGIN
        name := '';
        LOOP
            SELECT queue, created INTO name, oldest FROM @schema@.outbox
            WHERE queue > name ORDER BY queue, number LIMIT 1;
            EXIT WHEN NOT FOUND;
            RETURN NEXT;
        END LOOP;
    END $queues$;

    -- Returns the reason why an option of a send is invalid, or null.
    CREATE OR REPLACE FUNCTION @schema@.outbox_problem(option text, value jsonb)
    RETURNS text LANGUAGE plpgsql IMMUTABLE AS $problem$
    DECLARE
        -- In other encodings, the codes from 128 on are letters, or parts of them.
        control constant text := CASE WHEN getdatabaseencoding() = 'UTF8'
            THEN E'[\\x01-\\x1f\\x7f-\\x9f]' ELSE E'[\\x01-\\x1f\\x7f]' END;
        kind constant text := jsonb_typeof(value);
        content constant text := value #>> '{}';
        lowest numeric := 0;
        highest numeric;
        bytes integer;
    BEGIN
        CASE option
        WHEN 'priority' THEN highest := 9;
        WHEN 'delayMs', 'retryDelayMs', 'maxRetryDelayMs' THEN highest := @delay_max@;
        WHEN 'retries' THEN highest := 1000000;
        WHEN 'retryJitterPercent' THEN highest := 100;
        WHEN 'jobTimeoutMs' THEN lowest := 1000; highest := @delay_max@;
        WHEN 'expireAfterMs' THEN highest := 1e14;
        WHEN 'deliverAt', 'expireAt' THEN lowest := 1e12; highest := 1e14;
        WHEN 'messageId' THEN bytes := 512;
        WHEN 'messageGroup', 'tenant', 'uniqueKey' THEN bytes := 16384;
        WHEN 'uniqueUntil' THEN
            RETURN CASE WHEN content NOT IN ('started', 'ended') THEN 'must be started or ended' END;
        WHEN 'once' THEN
            RETURN CASE WHEN value <> 'true' THEN 'can only be true, as it is for every row' END;
        WHEN 'keys' THEN
            IF kind <> 'array' THEN
                RETURN 'must be an array of texts';
            END IF;
            RETURN (SELECT 'must have only texts without spaces' FROM jsonb_array_elements(value) entry
                WHERE jsonb_typeof(entry) <> 'string' OR entry #>> '{}' ~ ('^$| |' || control) LIMIT 1);
        WHEN 'properties' THEN
            IF kind <> 'object' THEN
                RETURN 'must be an object of texts';
            END IF;
            RETURN (SELECT 'must have only named texts without control characters, unlike '
                    || to_json(entry.key) FROM jsonb_each(value) entry
                WHERE entry.key = '' OR jsonb_typeof(entry.value) <> 'string'
                    OR entry.key || (entry.value #>> '{}') ~ control LIMIT 1);
        WHEN 'tag' THEN RETURN 'is the second parameter, function';
        WHEN 'body', 'bodyBase64' THEN RETURN 'is the third parameter, arguments';
        WHEN 'liteTopic' THEN RETURN 'does not apply to a job queue';
        ELSE
            RETURN 'is unknown; the options are priority, tenant, delayMs, deliverAt, '
                'expireAfterMs, expireAt, uniqueKey, uniqueUntil, messageId, messageGroup, retries, '
                'retryDelayMs, maxRetryDelayMs, retryJitterPercent, jobTimeoutMs, keys and properties';
        END CASE;
        IF bytes IS NOT NULL THEN
            IF kind <> 'string' OR btrim(content) = '' OR octet_length(content) > bytes
                OR content ~ control
            THEN
                RETURN 'must be a text of 1 to ' || bytes || ' bytes without control characters';
            END IF;
            RETURN NULL;
        END IF;
        IF kind = 'number' THEN
            IF value::numeric BETWEEN lowest AND highest AND value::numeric = trunc(value::numeric) THEN
                RETURN NULL;
            END IF;
        END IF;
        RETURN CASE WHEN lowest = 1e12 THEN 'must be a whole number of milliseconds since 1970'
            ELSE 'must be a whole number from ' || lowest || ' to ' || highest END;
    END $problem$;

    -- Sends a job if the transaction commits. Returns its id, or null if it has a unique key.
    CREATE OR REPLACE FUNCTION @schema@.send(
        queue text, function text, arguments json DEFAULT '{}', options json DEFAULT '{}'
    ) RETURNS text LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $send$
    DECLARE
        now_ms constant bigint := extract(epoch FROM clock_timestamp()) * 1000;
        random constant text := gen_random_uuid();
        -- Serial numbers begin again after a restore. The time tells a library that a job which
        -- the server does not know may still be on its way.
        id text := left(random, 8) || right(random, 12) || '-tx' || to_hex(now_ms);
        given constant jsonb := coalesce(options, '{}');
        fields jsonb := '{}';
        option text;
        value jsonb;
        due_ms bigint;
        problem text;
    BEGIN
        IF queue IS NULL OR length(queue) > @name_max@
            OR queue !~ E'^[A-Za-z0-9_-]+(\\u0025[A-Za-z0-9_-]+){0,1}$'
        THEN
            problem := 'the name of a queue has 1 to @name_max@ letters, digits, _ or -';
        ELSIF length(function) > 64 OR function !~ '^[A-Za-z0-9_.:-]+$' OR function ^@ 'waybill.' THEN
            problem := 'the name of a function has 1 to 64 letters, digits or any of _-.: '
                'and does not begin with "waybill."';
        ELSIF arguments IS NULL OR (function IS NOT NULL AND json_typeof(arguments) <> 'object') THEN
            problem := 'the arguments must be a JSON object';
        ELSIF octet_length(arguments::text) > 4194304 THEN
            problem := 'the arguments exceed 4 MiB; store the data elsewhere, and send a reference';
        ELSIF jsonb_typeof(given) <> 'object' THEN
            problem := 'the options must be a JSON object';
        ELSIF octet_length(options::text) > 131072 THEN
            problem := 'the options exceed 128 KiB; put large data into the arguments';
        ELSIF given <> '{}' THEN
            FOR option, value IN SELECT * FROM jsonb_each(jsonb_strip_nulls(given)) LOOP
                problem := 'the option ' || to_json(option) || ' ' || @schema@.outbox_problem(option, value);
                EXIT WHEN problem IS NOT NULL;
                -- Arithmetic in SQL writes 5000 as 5000.000.
                IF jsonb_typeof(value) = 'number' THEN
                    value := to_jsonb(value::bigint);
                END IF;
                fields := fields || jsonb_build_object(option, value);
            END LOOP;
            due_ms := coalesce(now_ms + (fields -> 'delayMs')::bigint, (fields -> 'deliverAt')::bigint);
            problem := CASE
                WHEN problem IS NOT NULL THEN problem
                WHEN jsonb_exists_all(fields, '{delayMs,deliverAt}')
                    THEN 'delayMs and deliverAt exclude each other'
                WHEN jsonb_exists_all(fields, '{expireAfterMs,expireAt}')
                    THEN 'expireAfterMs and expireAt exclude each other'
                WHEN jsonb_exists_all(fields, '{priority,messageGroup}')
                    THEN 'priority and messageGroup exclude each other'
                WHEN jsonb_exists(fields, 'uniqueUntil') AND NOT jsonb_exists(fields, 'uniqueKey')
                    THEN 'uniqueUntil needs a uniqueKey'
                WHEN (fields -> 'retryDelayMs') > (fields -> 'maxRetryDelayMs')
                    THEN 'retryDelayMs exceeds maxRetryDelayMs'
                WHEN due_ms - now_ms > @delay_max@ THEN 'deliverAt is over a year away'
            END;
            -- Durations count from this call, so that a late relay makes no job later still.
            fields := (fields - '{once,delayMs,expireAfterMs}'::text[]) || jsonb_strip_nulls(
                jsonb_build_object(
                    'deliverAt', due_ms,
                    'expireAt', greatest(now_ms, due_ms) + (fields -> 'expireAfterMs')::bigint));
            id := coalesce(fields ->> 'messageId', id);
        END IF;
        IF problem IS NOT NULL THEN
            RAISE invalid_parameter_value USING MESSAGE = 'cannot send the job: ' || problem;
        END IF;
        -- Raises an error for bytes that are no text. The relay could not read any batch with them.
        IF getdatabaseencoding() <> 'UTF8' THEN
            PERFORM convert_to(arguments::text || fields::text, 'UTF8');
        END IF;
        INSERT INTO @schema@.outbox (queue, fields, body) VALUES (
            queue, fields || jsonb_strip_nulls(jsonb_build_object('messageId', id, 'tag', function)),
            arguments::text);
        -- An unfinished job with the same key stands in for this one, under its own id.
        RETURN CASE WHEN NOT jsonb_exists(fields, 'uniqueKey') THEN id END;
    END $send$;

    -- A caller sends with the permissions of the relay. A dump without privileges restores the
    -- function with PostgreSQL's default, by which everybody may call it.
    IF installed < 1 OR (SELECT proacl IS NULL FROM pg_proc WHERE oid = to_regproc('@schema@.send')) THEN
        REVOKE ALL ON FUNCTION @schema@.send FROM PUBLIC;
    END IF;
    -- A row would be missing from a dump of the schema alone.
    IF installed < @version@ THEN
        CREATE OR REPLACE VIEW @schema@.outbox_version AS SELECT @version@ AS version;
    END IF;
END $outbox$;
