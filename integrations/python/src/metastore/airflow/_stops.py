"""Tells a task that a user has stopped from one that only loses its process."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ._compat import task_states

if TYPE_CHECKING:
    from airflow.sdk.types import Logger

# In these states another try or triggerer continues. It attaches to the run or, after a clear, cancels it.
_CONTINUING = ("running", "deferred", "up_for_retry", "scheduled", "queued")


def task_continues(dag_id: str, run_id: str, task_id: str, map_index: int | None, log: Logger) -> bool:
    """Asks Airflow for the state of a task whose `on_kill` was called.

    Airflow also calls that when a worker shuts down or misses heartbeats, and when a trigger has moved to another
    triggerer. Without a response, the task counts as stopped: a retry then starts a new run, and none is left behind.
    """
    try:
        states = task_states(dag_id, run_id, task_id, map_index)
    except Exception as error:
        log.warning("Failed to read the task's state; assuming that it was stopped: %s", error)
        return False
    continues = any(state in _CONTINUING for state in states)
    if continues:
        log.info("Leaving the run to the next try or triggerer")
    return continues
