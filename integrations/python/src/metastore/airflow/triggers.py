"""Follows a run in Airflow's triggerer."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from airflow.triggers.base import BaseTrigger, TriggerEvent
from asgiref.sync import sync_to_async

from ._compat import calling_on_kill
from ._stops import task_continues
from .hooks import DEFAULT_CONN_ID, MetastoreHook


class MetastoreRunTrigger(BaseTrigger):
    """Copies a run's output to the task's log, and fires when the run has ended.

    It only reads, so it can run twice. A trigger that starts again logs the output from the beginning.
    """

    def __init__(self, run: str, conn_id: str = DEFAULT_CONN_ID, poll_interval: float = 2.0, in_loop: bool = False) -> None:
        super().__init__()  # type: ignore[no-untyped-call,unused-ignore]
        # Airflow has its own `trigger_id`, and `run` is a method.
        self.run_trigger_id = run
        self.conn_id = conn_id
        self.poll_interval = poll_interval
        self.in_loop = in_loop

    def serialize(self) -> tuple[str, dict[str, Any]]:
        """Returns what Airflow stores, which includes no credential."""
        arguments = {"run": self.run_trigger_id, "conn_id": self.conn_id, "poll_interval": self.poll_interval}
        return f"{type(self).__module__}.{type(self).__qualname__}", arguments | ({"in_loop": True} if self.in_loop else {})

    async def run(self) -> AsyncIterator[TriggerEvent]:
        """Follows the run to its end."""
        async with calling_on_kill(self.on_kill), await MetastoreHook(self.conn_id).aget_conn() as client:
            async for line in client.runs.follow(self.run_trigger_id, poll_interval=self.poll_interval):
                self.log.info("[%s] %s", line.stream, line.text)
                # A chunk can have thousands of lines, and other triggers share the event loop.
                await asyncio.sleep(0)
        yield TriggerEvent({"trigger_id": self.run_trigger_id})

    async def on_kill(self) -> None:
        """Cancels the run of a task that was stopped."""
        cancellation = asyncio.create_task(self._cancel_unless_continued())
        # The triggerer cancels a trigger again every second until it has ended.
        while not cancellation.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([cancellation])
        if error := cancellation.exception():
            self.log.error("Failed to cancel run %s, which may still be running: %s", self.run_trigger_id, error)

    async def _cancel_unless_continued(self) -> None:
        task = self.task_instance
        # A triggerer can read only the state of a loop's latest iteration. It need not ask: an Airflow that has loops
        # does not call on_kill for a trigger that has moved.
        if task and not self.in_loop and await sync_to_async(task_continues)(task, self.log):
            return
        self.log.info("Cancelling run %s", self.run_trigger_id)
        async with await MetastoreHook(self.conn_id).aget_conn() as client:
            await client.runs.cancel(self.run_trigger_id)
