SET 'execution.runtime-mode' = 'batch';
ADD JAR '@jar';
CREATE TABLE inbox (n BIGINT) WITH ('connector' = 'folder', 'path' = '@dir/inbox', 'format' = 'csv');
TRUNCATE TABLE inbox;
