"""Tells a task that a user has stopped from one that only loses its process."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ._compat import has_ended_in_loop, task_states

if TYPE_CHECKING:
    from airflow.sdk.types import Logger

    from ._compat import TaskCoordinates

# In these states another try or triggerer continues. It attaches to the run or, after a clear, cancels it.
_CONTINUING = ("running", "deferred", "up_for_retry", "scheduled", "queued")


def task_continues(task: TaskCoordinates, log: Logger, *, in_loop: bool = False) -> bool:
    """Asks Airflow for the state of a task whose `on_kill` was called. Only a worker can ask about a task in a loop.

    Airflow also calls that when a worker shuts down or misses heartbeats, and when a trigger has moved to another
    triggerer. Without a response, the task counts as stopped: a retry then starts a new run, and none is left behind.
    """
    try:
        states = task_states(task)
        if in_loop:
            # The states are those of the latest iteration, which may be another one. They still show a clear that
            # discards this iteration, because it discards all later ones too. After any other clear, a try follows.
            continues = bool(states) and "restarting" not in states and not has_ended_in_loop(task)
        else:
            continues = any(state in _CONTINUING for state in states)
    except Exception as error:
        log.warning("Failed to read the task's state; assuming that it was stopped: %s", error)
        return False
    if continues:
        log.info("Leaving the run to the next try or triggerer")
    return continues
