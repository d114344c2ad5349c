-- Creates the table leasenode_guard, and creates or updates the function leasenode_check, in the current schema.
-- This is one statement. You can run it repeatedly, and from several sessions at a time.
DO $schema$
DECLARE
  definition CONSTANT text := $function$
-- Version 1. Raise it with each change, so that an older schema leaves this function in place.
DECLARE
  -- The caller's search_path selects the table. Advisory locks are shared by all schemas, so they include its OID.
  -- Owners of all versions must compute the same numbers.
  space CONSTANT integer := hashtext('leasenode_guard'::regclass::oid || token_key);
  turn CONSTANT integer := hashtext(token_key || token_epoch);
  queue CONSTANT integer := hashtext(token_key || '/');
  began CONSTANT timestamptz := clock_timestamp();
  newest bigint;
  seqscan text;
  began_before timestamptz;
  former integer;
BEGIN
  -- The row lock alone does the fencing. "turn" lets one transaction per epoch get further, and shows a session's
  -- epoch to the others. "queue", unlike the row, is granted in order of arrival. So a successor waits for at most
  -- one transaction of the former owner.
  IF NOT (CASE WHEN pg_try_advisory_xact_lock(space, turn) THEN pg_try_advisory_xact_lock(space, queue) ELSE false END) THEN
    -- Under SERIALIZABLE, a read can make the transactions of other keys fail. So only a check that must wait reads,
    -- and it uses the index even in a small table.
    seqscan := current_setting('enable_seqscan');
    PERFORM set_config('enable_seqscan', 'off', true);
    SELECT epoch INTO newest FROM leasenode_guard WHERE lease_key = token_key COLLATE "C";
    PERFORM set_config('enable_seqscan', seqscan, true);

    -- A wait does not prove that an owner is lost, but a higher epoch proves that it has been replaced.
    IF token_epoch > coalesce(newest, 0) THEN
      -- A younger transaction is likely to finish, and its session to serve another key, before the signal arrives.
      began_before := clock_timestamp() - interval '1 second';
      BEGIN
        -- The predecessor is not in the row if it has never committed. Waiters go first, so that none gets the lock.
        FOR former IN
          SELECT pid FROM pg_locks
          WHERE locktype = 'advisory' AND objsubid = 2 AND classid = space::oid AND pid <> pg_backend_pid()
            AND objid IN (hashtext(token_key || newest)::oid, hashtext(token_key || (token_epoch - 1))::oid)
          ORDER BY granted
        LOOP
          BEGIN
            PERFORM pg_stat_clear_snapshot();
            -- The table has the same OID in a copy of the database.
            PERFORM pg_terminate_backend(pid) FROM pg_stat_activity
            WHERE pid = former AND datname = current_database() AND xact_start < began_before;
          EXCEPTION WHEN insufficient_privilege THEN
            NULL; -- The role may not end this session, so wait for it.
          END;
        END LOOP;
      EXCEPTION WHEN insufficient_privilege THEN
        NULL; -- The role may not read pg_locks.
      END;
    END IF;

    PERFORM pg_advisory_xact_lock(space, turn);
    PERFORM pg_advisory_xact_lock(space, queue);
  END IF;

  INSERT INTO leasenode_guard AS seen (lease_key, epoch) VALUES (token_key, token_epoch)
  ON CONFLICT (lease_key) DO UPDATE SET epoch = greatest(seen.epoch, excluded.epoch)
  RETURNING seen.epoch INTO newest;

  -- The error aborts the transaction even if nobody reads the result. Go's Check asks for the newer epoch instead, once.
  IF current_setting('leasenode.return_epoch', true) = 'on' THEN
    PERFORM set_config('leasenode.return_epoch', 'off', true);
  ELSIF newest > token_epoch THEN
    -- The error would cancel any limit that is set here. After a long wait, the owner may be lost, and never roll back.
    IF clock_timestamp() > began + interval '1 second' THEN
      BEGIN
        PERFORM pg_terminate_backend(pg_backend_pid());
      EXCEPTION WHEN insufficient_privilege THEN
        NULL; -- The role may end no session.
      END;
    END IF;
    RAISE EXCEPTION 'epoch % of the key % is stale, because that has had epoch %', token_epoch, token_key, newest
      USING ERRCODE = 'LN001', HINT = 'The key has a newer owner. Roll back, and stop working on it.';
  END IF;

  -- This limit ends the transactions that no successor ends. A stale one only has to roll back.
  PERFORM set_config('idle_in_transaction_session_timeout', CASE WHEN newest > token_epoch THEN '1s'
    ELSE coalesce(nullif(current_setting('idle_in_transaction_session_timeout'), '0'), '30s') END, true);
  RETURN newest;
END
$function$;
  version_pattern CONSTANT text := '-- Version ([0-9]+)';
  outdated CONSTANT boolean := NOT EXISTS (
    SELECT FROM pg_proc JOIN pg_namespace ON pg_namespace.oid = pronamespace
    WHERE nspname = current_schema() AND proname = 'leasenode_check' AND (prosrc = definition
      OR substring(prosrc FROM version_pattern)::integer > substring(definition FROM version_pattern)::integer));
BEGIN
  -- Concurrent changes to the catalog fail, even with IF NOT EXISTS and OR REPLACE.
  IF outdated THEN
    PERFORM pg_advisory_xact_lock(hashtext('leasenode_check'), hashtext(current_schema()));
  END IF;

  CREATE TABLE IF NOT EXISTS leasenode_guard (lease_key text COLLATE "C" PRIMARY KEY, epoch bigint NOT NULL);

  IF outdated THEN
    BEGIN
      EXECUTE 'CREATE OR REPLACE FUNCTION leasenode_check(token_key text, token_epoch bigint) RETURNS bigint '
        || 'LANGUAGE plpgsql AS ' || quote_literal(definition);
    EXCEPTION WHEN insufficient_privilege OR raise_exception THEN -- The latter comes from an event trigger.
      RAISE WARNING USING MESSAGE = 'cannot create or update the function leasenode_check: ' || SQLERRM,
        HINT = 'Run this statement as a role that may, so that a successor can end the transactions of a lost owner.';
    END;
  END IF;
END
$schema$;
