-- The highest epoch that has written, for each lease key.
CREATE TABLE fences (key text PRIMARY KEY, epoch bigint NOT NULL);

-- The worker's output.
CREATE TABLE results (id bigserial PRIMARY KEY, epoch bigint NOT NULL);
