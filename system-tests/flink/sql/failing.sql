SET 'execution.runtime-mode' = 'batch';
SET 'table.dml-sync' = 'true';
ADD JAR '@jar';
CREATE TABLE inbox (n BIGINT) WITH ('connector' = 'folder', 'path' = '@dir/inbox', 'format' = 'csv');
CREATE TABLE archive (n BIGINT) WITH (@files/archive');
INSERT INTO archive VALUES (0);
INSERT INTO archive SELECT 1 / (n - n) FROM inbox;
TRUNCATE TABLE inbox;
