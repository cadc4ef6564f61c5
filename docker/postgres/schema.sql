CREATE TABLE oven_minutes (time timestamptz NOT NULL, oven text NOT NULL, celsius real, readings integer);
CREATE INDEX ON oven_minutes (time);

CREATE USER rules PASSWORD 'rules';
GRANT INSERT ON oven_minutes TO rules;
GRANT CREATE ON SCHEMA public TO rules; -- For the tables in which perun records its progress.

CREATE USER grafana PASSWORD 'grafana';
GRANT SELECT ON oven_minutes TO grafana;
