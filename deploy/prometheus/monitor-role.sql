-- Generated from internal/profile by make gen.
--
-- Creates the role that postgres_exporter logs in as. Run this as a superuser in the primary's database postgres, then
-- set a password with \password pgha_monitor. It can be run again.
DO 'BEGIN IF to_regrole(''pgha_monitor'') IS NULL THEN CREATE ROLE pgha_monitor; END IF; END';
ALTER ROLE pgha_monitor LOGIN;

-- The role reads statistics, including the text of running queries, but no tables or files. Like every role, it
-- can read most settings, including archive_command, so keep credentials out of them.
GRANT pg_read_all_stats TO pgha_monitor;
-- Newer exporters list the names and sizes of the WAL files, and log an error at every scrape if they cannot.
GRANT EXECUTE ON FUNCTION pg_catalog.pg_ls_waldir() TO pgha_monitor;
ALTER ROLE pgha_monitor SET search_path = pg_catalog;
ALTER ROLE pgha_monitor SET statement_timeout = '5s';
