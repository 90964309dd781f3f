-- Legal settings and objects that neither initdb nor `patroni init` creates.
CREATE ROLE plain;
CREATE TABLESPACE fast LOCATION '/var/lib/postgresql/fast disk';
CREATE DATABASE "caf""é 'x'=1" TABLESPACE fast;
CREATE DATABASE ascii TEMPLATE template0 ENCODING SQL_ASCII LOCALE 'C';
CREATE DATABASE latin TEMPLATE template0 ENCODING LATIN1 LOCALE 'C';
CREATE DATABASE frozen;
CREATE DATABASE audited;
ALTER SYSTEM SET maintenance_work_mem = '70MB';
\set fill 'CREATE TABLE "Odd table" AS SELECT n, repeat(md5(n::text), n % 200) v FROM generate_series(1, 500) n; GRANT SELECT ON "Odd table" TO plain'

:fill;
SELECT lo_from_bytea(4711, 'large');
CREATE EXTENSION pg_stat_statements;
CREATE UNLOGGED TABLE cache AS SELECT 1;
CREATE PUBLICATION everything FOR ALL TABLES;
SELECT format('CREATE SUBSCRIPTION s%s CONNECTION ''host=/nowhere'' PUBLICATION p WITH (connect = false)', n)
    FROM generate_series(1, 11) n \gexec
SELECT pg_replication_origin_advance(roname, '1/1') FROM pg_replication_origin;
CREATE TABLE marks (n int PRIMARY KEY);
BEGIN;
INSERT INTO marks VALUES (1);
PREPARE TRANSACTION 'open';

\connect -reuse-previous=on "dbname='caf""é \'x\'=1'"
:fill;

\connect ascii
:fill;
CREATE INDEX unfinished ON "Odd table" (n);
UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'unfinished'::regclass;
CREATE TABLE private (n int);
ALTER DATABASE ascii SET role = plain;

\connect latin
:fill;
CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'no DDL'; END$$;
CREATE EVENT TRIGGER no_ddl ON ddl_command_start EXECUTE FUNCTION refuse();
ALTER EVENT TRIGGER no_ddl ENABLE ALWAYS;

\connect frozen
:fill;
ALTER DATABASE frozen SET default_transaction_read_only = on;

\connect audited
SELECT current_setting('server_version_num')::int >= 170000 AS has_login_triggers \gset
\if :has_login_triggers
CREATE FUNCTION admit() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN
    ASSERT current_setting('listen_addresses') <> '', 'a login trigger has fired on a private server';
END$$;
CREATE EVENT TRIGGER admit ON login EXECUTE FUNCTION admit();
\endif
