"""Decides which run belongs to a try of a task, without state in Airflow, which clears XComs before each try.

A trigger id is `airflow-INSTANCE-SERIES-N`:

- INSTANCE identifies the task instance, with its map index and loop iteration, and is also a label of its runs.
- SERIES changes when a user clears the task or an earlier iteration of its loop, and not on a retry.
- N counts the runs of a series. Run N + 1 is submitted only after run N has failed.

A try therefore finds the run of a dead predecessor, and two tries that race submit the same id. The ids must not
change between releases, or a retry after an upgrade repeats its job.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from typing import TYPE_CHECKING

from ..client import Client
from ..errors import ConflictError, NotFoundError
from ..models.runs import ENDED_STATES, Run, RunRow
from ..models.spec import RunSpec
from ._compat import iteration_of

if TYPE_CHECKING:
    from airflow.sdk import Context
    from airflow.sdk.types import Logger

_INSTANCE_LABEL = "airflow.instance"
_LABEL_BYTES = 63


@dataclass(frozen=True)
class TaskRuns:
    """The runs of one task instance since it was last cleared."""

    instance: str
    series: str
    labels: dict[str, str]

    @classmethod
    def of(cls, context: Context, namespace: str) -> TaskRuns:
        """Derives the ids from a task's context."""
        task, started = context["ti"], context["dag_run"].start_date
        instance: list[object] = [namespace, task.dag_id, task.task_id, task.run_id, task.map_index]
        # Clearing a task raises its max_tries. The start date tells a DAG run from a deleted one with the same id.
        # Before Airflow 3.1, clearing a running task does not. Its worker cancels the run, so the next try starts run N + 1.
        series: list[object] = [task.max_tries, started.timestamp() if started else None]
        # Airflow never replaces the first iteration, so it has the ids of a task outside a loop.
        if (iteration := iteration_of(context)) and iteration.number > 1:
            instance.append(iteration.number)
            # A replacement starts with the original max_tries. It keeps INSTANCE, so that it cancels the replaced run.
            series.append(iteration.region)
        names = {"airflow.dag": task.dag_id, "airflow.task": task.task_id, "airflow.run": task.run_id}
        labels = {key: _label_value(name) for key, name in names.items()}
        instance_id = _digest(24, *instance)
        return cls(instance_id, _digest(12, *series), labels | {_INSTANCE_LABEL: instance_id})

    def attach_or_submit(self, client: Client, spec: RunSpec, log: Logger) -> str:
        """Returns the trigger id of the series' active or successful run, or else of a new one."""
        rows = self._rows(client)
        numbers = [row.trigger_id.removeprefix(self._prefix) for row in rows]
        # The ids of the first runs may have expired, so the search starts at the last one that is listed.
        for number in count(max((int(text) for text in numbers if text.isdecimal()), default=1)):
            trigger_id = f"{self._prefix}{number}"
            run = _find(client, trigger_id)
            if run is None:
                _cancel(client, [row for row in self._rows(client) if row.trigger_id != trigger_id], log, wait=True)
                if self._submit(client, spec, trigger_id):
                    log.info("Submitted run %s", trigger_id)
                    return trigger_id
            elif run.failure is None and run.state not in ("CANCELLING", "CANCELED", "FAILED"):
                log.info("Attaching to run %s of an earlier try, which is %s", trigger_id, run.state)
                return trigger_id
        raise AssertionError("count() does not end")

    def cancel(self, client: Client, log: Logger) -> None:
        """Cancels the series' active run."""
        _cancel(client, [row for row in self._rows(client) if row.trigger_id.startswith(self._prefix)], log, wait=False)

    @property
    def _prefix(self) -> str:
        return f"airflow-{self.instance}-{self.series}-"

    def _rows(self, client: Client) -> list[RunRow]:
        """Lists the runs of all series. A run that a user has submitted with the same labels is not one of them."""
        rows = client.runs.list(labels={_INSTANCE_LABEL: self.instance})
        return [row for row in rows if row.trigger_id.startswith(f"airflow-{self.instance}-")]

    def _submit(self, client: Client, spec: RunSpec, trigger_id: str) -> bool:
        """Returns False if the id belongs to a deleted run."""
        try:
            client.runs.submit(spec.model_copy(update={"labels": {**spec.labels, **self.labels}}), trigger_id=trigger_id)
        except ConflictError as error:
            # DIFFERENT: the request of an earlier try, with other rendered values, has arrived in the meantime.
            if error.code not in ("DELETED", "DIFFERENT"):
                raise
            return error.code == "DIFFERENT"
        return True


def _find(client: Client, trigger_id: str) -> Run | None:
    try:
        return client.runs.get(trigger_id)
    except NotFoundError:
        return None


def _cancel(client: Client, rows: Iterable[RunRow], log: Logger, wait: bool) -> None:
    for row in rows:
        if row.state is not None and row.state not in ENDED_STATES:
            log.info("Cancelling run %s", row.trigger_id)
            with suppress(NotFoundError):
                client.runs.cancel(row.trigger_id, wait=wait)


def _digest(length: int, *parts: object) -> str:
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:length]


def _label_value(name: str) -> str:
    printable = "".join(character if character.isprintable() else "?" for character in name)
    return printable.encode()[:_LABEL_BYTES].decode(errors="ignore")
