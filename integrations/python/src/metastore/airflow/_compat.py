"""Hides the differences between versions of Airflow. No other module tests the version."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, NamedTuple

import airflow
from asgiref.sync import sync_to_async
from packaging.specifiers import SpecifierSet

if TYPE_CHECKING:
    from airflow.api_fastapi.execution_api.datamodels.taskinstance import TaskInstance as TriggerTaskInstance
    from airflow.sdk import Connection, Context
    from airflow.sdk.types import RuntimeTaskInstanceProtocol

    TaskCoordinates = RuntimeTaskInstanceProtocol | TriggerTaskInstance

__all__ = ["BaseHook", "BaseOperator", "BaseOperatorLink", "TaskDeferralTimeout", "XCom", "conf", "exceptions"]

# The same range as in pyproject.toml, which pip applies only to an installation with the extra. An untested version may
# tell task instances apart in a new way, and a task would then succeed with the run of another.
SUPPORTED = SpecifierSet(">=2.11,!=3.0.0,!=3.0.1,!=3.0.2,!=3.0.3,!=3.4.0,<3.5")

if not SUPPORTED.contains(airflow.__version__, prereleases=True):
    raise ImportError(
        f"metastore-client does not support Airflow {airflow.__version__}: "
        f"install a version of Airflow that matches {SUPPORTED}, or a newer metastore-client"
    )

_VERSION = tuple(int(part) for part in airflow.__version__.split(".")[:2])

# Later versions read the connection form from the provider's description, and warn of a hook that has one.
HOOK_DESCRIBES_FORM = _VERSION < (3, 2)

if TYPE_CHECKING or _VERSION >= (3, 2):
    from airflow.sdk import conf, exceptions
else:
    from airflow import exceptions
    from airflow.configuration import conf

if TYPE_CHECKING or _VERSION >= (3, 1):
    from airflow.sdk import BaseHook
else:
    from airflow.hooks.base import BaseHook

if TYPE_CHECKING or _VERSION >= (3, 0):
    from airflow.sdk import BaseOperator, BaseOperatorLink, get_current_context
    from airflow.sdk.execution_time.task_runner import RuntimeTaskInstance
    from airflow.sdk.execution_time.xcom import XCom

    TaskDeferralTimeout = exceptions.TaskDeferralTimeout
else:
    from airflow.models import BaseOperator, BaseOperatorLink, TaskInstance, XCom
    from airflow.operators.python import get_current_context
    from airflow.utils.session import create_session

    TaskDeferralTimeout = exceptions.AirflowTaskTimeout
    # Each poll would add three lines to the task's log. Airflow 3 sets this level itself.
    if logging.getLogger("httpx").level == logging.NOTSET:
        logging.getLogger("httpx").setLevel(logging.WARNING)


async def aget_connection(hook: BaseHook, conn_id: str) -> Connection:
    """Reads a connection without blocking the event loop."""
    if _VERSION >= (3, 1):
        return await hook.aget_connection(conn_id)
    return await sync_to_async(hook.get_connection)(conn_id)


class Iteration(NamedTuple):
    """Where a task instance is in a loop. Airflow does not nest loops."""

    number: int
    """Counts from 1."""
    region: str
    """Changes when a clear of an earlier iteration's gate replaces this iteration."""


def iteration_of(context: Context) -> Iteration | None:
    """Returns the iteration of a task in a loop, which Airflow has from 3.4."""
    task = context["ti"]
    if _VERSION < (3, 4) or task.loop is None:
        return None
    return Iteration(task.loop.index, str(task.region_id))


def has_ended_in_loop(task: TaskCoordinates) -> bool:
    """Returns whether this iteration's task instance has a final state. A triggerer cannot make this request."""
    own = (task.task_id, str(task.region_id), task.region_index)
    ended = RuntimeTaskInstance.get_task_breadcrumbs(task.dag_id, task.run_id)
    return any((each["task_id"], str(each.get("region_id")), each.get("region_index")) == own for each in ended)


def task_states(task: TaskCoordinates) -> list[str | None]:
    """Returns the stored state of a task instance, or an empty list if it was deleted.

    For a task in a loop, Airflow returns the state in the latest iteration.
    """
    dag_id, run_id, task_id, map_index = task.dag_id, task.run_id, task.task_id, task.map_index
    if TYPE_CHECKING or _VERSION >= (3, 0):
        by_run = RuntimeTaskInstance.get_task_states(dag_id, map_index, task_ids=[task_id], run_ids=[run_id])
        return list(by_run.get(run_id, {}).values())
    else:
        key = {"dag_id": dag_id, "run_id": run_id, "task_id": task_id, "map_index": map_index}
        with create_session() as session:
            return [row.state for row in session.query(TaskInstance.state).filter_by(**key)]


def context_of_deferral_timeout() -> Context | None:
    """Returns the task's context if Airflow 2 has called the operator's `on_kill` for a timeout while it was deferred.

    That version then does not call `resume_execution`.
    """
    if _VERSION < (3, 0) and isinstance(sys.exception(), exceptions.AirflowTaskTimeout):
        context = get_current_context()
        return context if getattr(context["ti"], "next_method", None) else None
    return None


@asynccontextmanager
async def calling_on_kill(on_kill: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
    """Calls a trigger's `on_kill` when the triggerer removes the trigger, as Airflow itself does from 3.3."""
    # A triggerer that shuts down cancels all tasks of its event loop, this one included. Its runs must continue.
    witness = asyncio.create_task(asyncio.Event().wait())
    try:
        yield
    except asyncio.CancelledError:
        if _VERSION < (3, 3) and not witness.cancelling():
            await on_kill()
        raise
    finally:
        witness.cancel()
