-- The tables and rows that version 1 has stored. Every later version must upgrade them.
CREATE SCHEMA waybill;
CREATE VIEW waybill.outbox_version AS SELECT 1 AS version;
CREATE TABLE waybill.outbox (
    queue text COLLATE "C" NOT NULL,
    number bigint GENERATED ALWAYS AS IDENTITY,
    fields jsonb NOT NULL,
    body text NOT NULL,
    created timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (queue, number)
);
CREATE TABLE waybill.outbox_rejected (
    queue text COLLATE "C" NOT NULL,
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    fields jsonb NOT NULL,
    body text NOT NULL,
    created timestamptz NOT NULL,
    error text NOT NULL
);
CREATE FUNCTION waybill.send(
    queue text, function text, arguments json DEFAULT '{}', options json DEFAULT '{}'
) RETURNS text LANGUAGE sql AS 'SELECT NULL';
REVOKE ALL ON FUNCTION waybill.send FROM PUBLIC;
INSERT INTO waybill.outbox (queue, fields, body)
VALUES ('upgraded', '{"tag": "f", "messageId": "waiting", "tenant": "acme"}', '{"n": 1}');
INSERT INTO waybill.outbox_rejected (queue, fields, body, created, error)
VALUES ('upgraded', '{"tag": "f", "messageId": "rejected"}', '{"n": 2}', now(), 'too large');
