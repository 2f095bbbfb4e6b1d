-- Counts generated rows for ever, and prints the count with this script's version.
SET 'execution.checkpointing.interval' = '1 s';

CREATE TABLE ticks (tick INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
CREATE TABLE counts (script STRING, total BIGINT) WITH ('connector' = 'print');

INSERT INTO counts SELECT 'v1', COUNT(*) FROM ticks;
