"""The DAGs of the Airflow test, each of which runs Gate.java in a worker or deferred."""

import os
from datetime import timedelta
from pathlib import Path

import airflow
from packaging.version import Version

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

with DAG("native", schedule=None, render_template_as_native_obj=True, params={"month": "2027.10"}):
    labels = {"team": "data", "written": "1.10", "rendered": "{{ params.month }}"}
    NATIVE = {"jar": str(SPEC.jar), "args": ARGS, "labels": labels}
    MetastoreRunOperator(task_id="job", spec=NATIVE)
    MetastoreRunOperator.partial(task_id="mapped").expand(spec=[NATIVE])

if Version(airflow.__version__) >= Version("3.4"):
    from airflow.sdk import task_group

    LOOPED = {"jar": str(SPEC.jar), "args": ARGS, "labels": {"team": "data", "iteration": "{{ loop.index }}"}}

    @task_group
    def body(deferrable: bool) -> None:
        MetastoreRunOperator(task_id="job", spec=LOOPED, deferrable=deferrable, poll_interval=0.5, **RETRIES)

    @task_group
    def mapped_group(unused: int) -> None:
        MetastoreRunOperator(task_id="job", spec=LOOPED, poll_interval=0.5)

    @task_group
    def mapped_body() -> None:
        mapped = MetastoreRunOperator.partial(task_id="job", poll_interval=0.5).expand(spec=[LOOPED] * 2)
        mapped >> mapped_group.expand(unused=[0, 1])

    for mode in ("worker", "deferred"):
        with DAG(f"{mode}-loop", schedule=None):
            body.partial(deferrable=mode == "deferred").loop(max_iterations=2)
    with DAG("mapped-loop", schedule=None):
        mapped_body.loop(max_iterations=2)
