-- A batch script of several steps; it ends with a streaming one.
SET 'execution.runtime-mode' = 'batch';
SET table.dml-sync=true;
// A comment of the other kind.
ADD JAR '@jar';
CREATE TEMPORARY FUNCTION gate AS 'Gate';
CREATE TABLE inbox (n BIGINT) WITH ('connector' = 'folder', 'path' = '@dir/inbox', 'format' = 'csv');
CREATE TABLE archive (n BIGINT) WITH (@files/archive');
CREATE TABLE total (n BIGINT) WITH (@files/total');
CREATE TABLE texts (t STRING) WITH (@files/texts');
CREATE CATALOG outside WITH ('type' = 'diary', 'path' = '@dir/databases/names');
CREATE DATABASE outside.first_one;
INSERT INTO archive SELECT * FROM inbox;
TRUNCATE TABLE inbox;
SET 'pipeline.name' = 'it''s the total; really';
CREATE TABLE copied WITH (@files/copied') AS SELECT n + 1 AS n FROM archive;
CREATE DATABASE outside.second_one;
SET 'table.local-time-zone' = 'Asia/Tokyo';
BEGIN STATEMENT SET;
  INSERT INTO total SELECT gate(SUM(n), '@dir.gate') FROM copied;
  INSERT INTO texts /* a hint follows; */ /*+ OPTIONS('csv.quote-character' = '#') */
    SELECT CAST(TO_TIMESTAMP_LTZ(0, 3) AS STRING);
END;
RESET 'table.local-time-zone';
SHOW TABLES;
SET;
SET 'execution.runtime-mode' = 'streaming';
EXECUTE STATEMENT SET BEGIN
  INSERT INTO texts SELECT CAST(TO_TIMESTAMP_LTZ(0, 3) AS STRING);
  INSERT INTO texts SELECT 'a; -- ' || CAST(n AS STRING) FROM total;
END;
QUIT;
INSERT INTO total VALUES (0);
