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


class ScheduleChange(Model):
    """What a request has changed. A trigger sets `trigger_id`, and a backfill `due_times`."""

    differences: list[Difference]
    next_due: Time | None = None
    trigger_id: str | None = None
    due_times: int | None = None
    warnings: list[str]
    obstacles: list[str] = []
    """In a dry run, what would keep the job from starting."""
    check: str | None = None
    """With `plan`, the trigger id of the run that checks the job."""


class SchedulePreview(Model):
    """The next due times of a cron expression."""

    times: list[datetime]
