SET 'execution.checkpointing.interval' = '10 s';
ADD JAR '@jar';
CREATE FUNCTION gate AS 'Gate';
CREATE TABLE inbox (n BIGINT) WITH (@files/inbox');
SET 'pipeline.name' = 'first';
CREATE TABLE copied WITH (@files/copied') AS SELECT gate(n, '@dir.gate') AS n FROM inbox;
CREATE TABLE other (n BIGINT) WITH (@files/other');
SET 'pipeline.name' = 'second';
INSERT INTO other SELECT -n FROM inbox;
DROP TABLE other;
SET 'execution.runtime-mode' = 'batch'
