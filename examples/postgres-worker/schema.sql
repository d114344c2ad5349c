CREATE TABLE fences (key text PRIMARY KEY, epoch bigint NOT NULL);
CREATE TABLE results (id bigserial PRIMARY KEY, epoch bigint NOT NULL);
