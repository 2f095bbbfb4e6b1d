"""The DAGs of the Airflow test, each of which runs Gate.java in a worker or deferred."""

import os
from datetime import timedelta
from pathlib import Path

from metastore import RunSpec
from metastore.airflow.operators import MetastoreRunOperator

try:
    from airflow.sdk import DAG
except ImportError:
    from airflow import DAG

# The try number makes the request of a retry differ from that of the run that it must attach to.
ARGS = [os.environ["GATE_URL"], "{{ ti.try_number }}"]
SPEC = RunSpec(jar=Path(os.environ["GATE_JAR"]), args=ARGS, labels={"team": "data"}, time_limit=timedelta(hours=1))
RETRIES = {"retries": 2, "retry_delay": timedelta(seconds=1)}

for mode in ("worker", "deferred"):
    common = {"task_id": "job", "deferrable": mode == "deferred", "poll_interval": 0.5}
    with DAG(mode, schedule=None):
        MetastoreRunOperator(spec=SPEC, **common, **RETRIES)
    with DAG(f"{mode}-timeout", schedule=None):
        MetastoreRunOperator(spec=SPEC, execution_timeout=timedelta(seconds=20), **common)
    with DAG(f"{mode}-mapped", schedule=None):
        MetastoreRunOperator.partial(**common).expand(spec=[{"jar": str(SPEC.jar), "args": ARGS, "labels": SPEC.labels}] * 2)
