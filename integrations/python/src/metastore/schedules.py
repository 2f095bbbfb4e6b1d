"""Applies, triggers, backfills and previews schedules."""

from __future__ import annotations

import builtins
import logging
import uuid
from collections.abc import AsyncIterator
from datetime import date, datetime
from typing import Literal

from ._io import Blocking, blocking, blocking_iterator
from ._session import Session
from .errors import MetastoreError
from .models._base import parse
from .models.schedules import Schedule, ScheduleChange, ScheduleList, SchedulePreview, ScheduleRow
from .models.spec import Duration, RunSpec, duration_text

_log = logging.getLogger("metastore")

_PAGE_ROWS = 200


class AsyncSchedules:
    """The schedules of a cluster, by name. A `date` is a day in the schedule's time zone."""

    def __init__(self, session: Session) -> None:
        self._session = session

    async def apply(
        self,
        name: str,
        spec: RunSpec,
        *,
        cron: str,
        time_zone: str | None = None,
        overlap: Literal["skip", "allow", "queue", "replace"] | None = None,
        catch_up_window: Duration | None = None,
        catch_up_runs: int | None = None,
        catch_up_after_restore: bool | None = None,
        dry_run: bool = False,
        plan: bool = False,
    ) -> ScheduleChange:
        """Creates a schedule, or changes it. A setting that is not given returns to its default."""
        policy = {
            "cron": cron,
            "time-zone": time_zone,
            "overlap": overlap,
            "catch-up-window": duration_text(catch_up_window),
            "catch-up-runs": catch_up_runs,
            "catch-up-after-restore": catch_up_after_restore,
        }
        body = {key: value for key, value in policy.items() if value is not None} | {"run": spec.body()}
        query = {"dry-run": dry_run, "plan": plan or None}
        response = await self._session.request(
            "PUT", "/schedules/{name}", name, query=query, body=body, jar=spec.attachment()
        )
        return parse(ScheduleChange, response)

    async def get(self, name: str, *, first: date | None = None, last: date | None = None) -> Schedule:
        """Returns a schedule with its recent runs and skips. With a range, `due_times` has the state of each due time."""
        query = {"from": first, "to": last}
        return parse(Schedule, await self._session.request("GET", "/schedules/{name}", name, query=query))

    async def list(self) -> AsyncIterator[ScheduleRow]:
        """Yields the schedules by name, and logs a warning for each whose record is damaged."""
        cursor = None
        while True:
            response = await self._session.request("GET", "/schedules", query={"cursor": cursor, "limit": _PAGE_ROWS})
            page = parse(ScheduleList, response)
            for name in page.unreadable:
                _log.warning("skipped an unreadable schedule: %s", name)
            for row in page.schedules:
                yield row
            if (cursor := page.next) is None:
                return

    async def pause(self, name: str) -> ScheduleChange:
        """Skips the due times until `resume`, the rest of a backfill, and the triggers that wait. Active runs continue."""
        return await self._act(name, "pause", {})

    async def resume(self, name: str) -> ScheduleChange:
        """Continues with the next due time."""
        return await self._act(name, "resume", {})

    async def trigger(self, name: str, *, at: date | None = None, rerun: bool = False, request_id: str | None = None) -> str:
        """Requests one run, due now or `at`, and returns its trigger id.

        The run exists only once the overlap rule admits it. A repeated call with the same `request_id` has no effect.
        A due time that has succeeded needs `rerun`.
        """
        trigger_id = (await self._act(name, "trigger", {"at": at, "rerun": rerun or None} | _key(request_id))).trigger_id
        if trigger_id is None:
            raise MetastoreError(f"the response to the trigger of schedule {name} has no trigger id")
        return trigger_id

    async def backfill(
        self,
        name: str,
        first: date | None = None,
        last: date | None = None,
        *,
        failed: bool = False,
        rerun: bool = False,
        max_active: int | None = None,
        request_id: str | None = None,
    ) -> ScheduleChange:
        """Runs the due times from `first` to `last`, both included, that have not succeeded.

        `failed` selects only those that have failed, and needs no range. `rerun` selects all.
        """
        query = {"from": first, "to": last, "failed": failed or None, "rerun": rerun or None, "max-active": max_active}
        return await self._act(name, "backfill", {**query, **_key(request_id)})

    async def dismiss(
        self, name: str, first: date | None = None, last: date | None = None, *, all: bool = False
    ) -> ScheduleChange:
        """Stops reporting the failed due times from `first` to `last`, or `all` of them."""
        return await self._act(name, "dismiss", {"from": first, "to": last, "all": all or None})

    async def delete(self, name: str) -> None:
        """Deletes a schedule. Its active runs continue."""
        await self._session.request("DELETE", "/schedules/{name}", name)

    async def preview(
        self, cron: str, *, time_zone: str | None = None, after: date | None = None, count: int = 5
    ) -> builtins.list[datetime]:
        """Returns the next due times of a cron expression, in UTC."""
        query = {"cron": cron, "time-zone": time_zone, "from": after, "count": count}
        return parse(SchedulePreview, await self._session.request("GET", "/schedule-preview", query=query)).times

    async def _act(self, name: str, action: str, query: dict[str, object]) -> ScheduleChange:
        response = await self._session.request("POST", "/schedules/{name}/{action}", name, action, query=query)
        return parse(ScheduleChange, response)


class Schedules(Blocking[AsyncSchedules]):
    """The schedules of a cluster, by name. A `date` is a day in the schedule's time zone."""

    apply = blocking(AsyncSchedules.apply)
    get = blocking(AsyncSchedules.get)
    list = blocking_iterator(AsyncSchedules.list)
    pause = blocking(AsyncSchedules.pause)
    resume = blocking(AsyncSchedules.resume)
    trigger = blocking(AsyncSchedules.trigger)
    backfill = blocking(AsyncSchedules.backfill)
    dismiss = blocking(AsyncSchedules.dismiss)
    delete = blocking(AsyncSchedules.delete)
    preview = blocking(AsyncSchedules.preview)


def _key(request_id: str | None) -> dict[str, object]:
    return {"request-id": uuid.uuid4().hex if request_id is None else request_id}
