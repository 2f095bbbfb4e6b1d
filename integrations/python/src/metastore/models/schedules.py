"""Defines the status of schedules."""

from __future__ import annotations

from datetime import datetime

from pydantic import Field

from ._base import Model, Time
from .deployments import Difference


class ScheduleEntry(Model):
    """A run of a schedule, or `count` due times that it has skipped for `reason`."""

    due: Time
    last_due: Time
    count: int | None = None
    at: Time
    origin: str
    outcome: str
    trigger_id: str | None = None
    job_id: str | None = Field(default=None, validation_alias="job")
    reason: str | None = None
    note: str | None = None
    by: str | None = None
    """The user who asked for it with a trigger or a backfill."""
    is_extra: bool = False
    """True for a run by hand that stands for no due time."""


class DueTimes(Model):
    """`count` consecutive due times in one `state`, such as finished, failed, skipped or pending."""

    first: Time
    last: Time
    count: int
    state: str
    reason: str | None = None


class BackfillProgress(Model):
    """A backfill of `runs` due times, of which `finished` have succeeded."""

    request_id: str
    first: Time
    last: Time
    runs: int
    finished: int


class ScheduleRow(Model):
    """A row of the list of schedules. `status` is scheduled, paused, blocked or failing."""

    name: str
    status: str
    cron: str
    time_zone: str
    overlap: str
    next_due: Time | None = None
    waiting: str | None = None
    problem: str | None = None
    active: int
    failed_count: int = 0
    last_run: ScheduleEntry | None = None
    created_by: str | None = None
    team: str | None = None


class ScheduleList(Model):
    """One page of a list."""

    schedules: list[ScheduleRow]
    unreadable: list[str]
    next: str | None = None


class SchedulePolicy(Model):
    """When a schedule starts its runs."""

    cron: str | None = None
    time_zone: str | None = None
    overlap: str | None = None
    catch_up_window: str | None = None
    catch_up_runs: int | None = None
    catch_up_after_restore: bool | None = None


class Schedule(ScheduleRow):
    """A schedule with its next due times, and its recent runs and skips. `run` describes the job for users."""

    policy: SchedulePolicy
    run: dict[str, str]
    script: str | None = None
    script_error: str | None = None
    upcoming: list[Time]
    backfill_next: Time | None = None
    backfill_to: Time | None = None
    history: list[ScheduleEntry]
    last_backfill: BackfillProgress | None = None
    is_backfilling: bool = False
    failed: list[DueTimes] = []
    known_after: Time | None = None
    due_times: list[DueTimes] | None = None


class ScheduleChange(Model):
    """What a request has changed. A trigger sets `trigger_id`, and a backfill or a dismissal `due_times`."""

    differences: list[Difference]
    next_due: Time | None = None
    trigger_id: str | None = None
    due_times: int | None = None
    backfill: BackfillProgress | None = None
    """What a backfill runs. None if it has nothing to run."""
    left_out: int | None = None
    """The failed due times that a backfill with `failed` cannot run."""
    is_superseded: bool = False
    warnings: list[str]
    obstacles: list[str] = []
    """In a dry run, what would keep the job from starting."""
    check: str | None = None
    """With `plan`, the trigger id of the run that checks the job."""


class SchedulePreview(Model):
    """The next due times of a cron expression."""

    times: list[datetime]
