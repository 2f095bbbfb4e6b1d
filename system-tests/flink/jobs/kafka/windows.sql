-- Writes the count and the sum of each key's sequence numbers for every ten seconds. autoscaled.py fills in the braces.
CREATE TEMPORARY FUNCTION score AS 'Work$Score';

CREATE TABLE input (id INT, number BIGINT, padding STRING, arrived AS PROCTIME()) WITH (
  'connector' = 'kafka',
  'properties.bootstrap.servers' = '{broker}',
  'properties.max.poll.records' = '10',
  'properties.max.partition.fetch.bytes' = '8192',
  'topic' = '{name}-input',
  'scan.startup.mode' = 'earliest-offset',
  'format' = 'csv',
  'csv.field-delimiter' = ' '
);

CREATE TABLE totals (id INT, records BIGINT, total BIGINT, width INT) WITH (
  'connector' = 'filesystem',
  'path' = '{directory}/totals',
  'format' = 'csv',
  'sink.rolling-policy.rollover-interval' = '1 s',
  'sink.rolling-policy.check-interval' = '1 s'
);

-- The padding goes through the network buffers, which would otherwise hold minutes of the input.
INSERT INTO totals
SELECT id, score(COUNT(*)), SUM(number), CHAR_LENGTH(MAX(padding))
FROM TABLE(TUMBLE(TABLE input, DESCRIPTOR(arrived), INTERVAL '10' SECONDS))
GROUP BY id, window_start, window_end;
