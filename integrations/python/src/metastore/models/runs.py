"""Defines the status, the list rows and the history of runs."""

from __future__ import annotations

from dataclasses import dataclass

from pydantic import ConfigDict, Field

from ..errors import JobFailedError
from ._base import Model, Time

ENDED_STATES = ("FINISHED", "FAILED", "CANCELED")


class FailureCause(Model):
    """Why main() failed, or why no job was created."""

    code: str = Field(validation_alias="class")
    stack_trace: str


class WorkFile(Model):
    """An entry of a job's working directory. Only the kind "file" can be read."""

    path: str
    kind: str
    size: int
    modified_at: Time = Field(validation_alias="modified-at-ms")


class WorkFiles(Model):
    """The entries of a directory. `trimmed` is true if the node has deleted some files to free disk space."""

    attempt: int
    node: str
    entries: list[WorkFile]
    next: str | None = None
    trimmed: bool


class JarCode(Model):
    """The file name and the BLAKE3 digest of a run's JAR or script."""

    name: str | None = None
    digest: str


class PackageCode(Model):
    """A package of a run, with the digest that it had at admission."""

    name: str
    version: str
    digest: str | None = None


class RunCode(Model):
    """The code of a run. Only users who may change the run get it."""

    jar: JarCode | None = None
    packages: list[PackageCode] = []


class RunDetails(Model):
    """What the store knows about a run until `run.retention` has passed."""

    job_id: str = Field(validation_alias="jobid")
    phase: str
    revision: int
    attempts: int
    accepted_at: Time
    accepted_by: str | None = None
    completed_at: Time | None = None
    created_by: str | None = None
    started_by: str | None = None
    team: str | None = None
    owner: str | None = None
    job_state: str | None = None
    job_node: str | None = None
    job_epoch: int | None = None
    waiting: str | None = None
    main_failure: FailureCause | None = None
    last_state: str | None = None
    program: str
    packages: list[str]
    code: RunCode | None = None
    labels: dict[str, str] = {}


class RunResult(Model):
    """The result of a completed run."""

    failure_cause: FailureCause | None = None


class RunStatus(Model):
    """The body from which a `Run` is built."""

    run: RunDetails
    operation: RunResult | None = None


class Triggered(Model):
    """A stored run."""

    trigger_id: str = Field(validation_alias="request-id")
    warnings: list[str] = []


class RunRow(Model):
    """A row of the list of runs. The job's fields are missing once its record has expired."""

    trigger_id: str = Field(validation_alias="request-id")
    job_id: str | None = Field(default=None, validation_alias="jobid")
    state: str | None = Field(default=None, validation_alias="job-state")
    reason: str | None = None
    phase: str | None = None
    name: str | None = None
    node: str | None = None
    attempts: int | None = None
    labels: dict[str, str] = {}
    created_by: str | None = None
    team: str | None = None
    accepted_at: Time | None = None
    completed_at: Time | None = None
    ended_at: Time | None = None


class Attempt(Model):
    """One start of a job's process."""

    number: int
    node: str
    epoch: int
    outcome: str
    started: Time
    ended: Time | None = None
    cause: str | None = None
    exit_code: int | None = None
    signal: int | None = None
    cpu_time_ms: int | None = None
    peak_memory_bytes: int | None = None


class Event(Model):
    """An entry of a run's timeline."""

    at: Time
    kind: str
    text: str
    attempt: int | None = None
    node: str | None = None


class Failure(Model):
    """Why a job failed. `summary` is one line, and `text` the whole message."""

    model_config = ConfigDict(defer_build=False)

    code: str = Field(validation_alias="class")
    summary: str
    text: str
    exit_code: int | None = None
    signal: int | None = None


class History(Model):
    """The timeline of a run and its job."""

    trigger_id: str = Field(validation_alias="request-id")
    job_id: str = Field(validation_alias="jobid")
    state: str
    labels: dict[str, str]
    events: list[Event]
    dropped: int
    attempts: list[Attempt]
    failure: Failure | None = None


@dataclass(frozen=True)
class Run:
    """The state of a run and its job.

    `state` is INITIALIZING, RUNNING, RESTARTING, CANCELLING, FINISHED, FAILED or CANCELED. `failure` can be set in any
    state, because a Flink job can outlive the main() that submitted it. `details` is None once they have expired.
    """

    trigger_id: str
    job_id: str
    state: str
    attempts: int
    failure: Failure | None
    details: RunDetails | None

    @property
    def is_active(self) -> bool:
        """Whether the job is waiting or running."""
        return self.state not in ENDED_STATES

    @property
    def has_ended(self) -> bool:
        """Whether the outcome is final."""
        return not self.is_active or self.failure is not None

    @property
    def has_succeeded(self) -> bool:
        """Whether the job has finished, and its main() has not failed."""
        return self.state == "FINISHED" and self.failure is None

    def raise_for_failure(self) -> None:
        """Raises `JobFailedError` if the run has failed or was cancelled."""
        if self.state == "CANCELED":
            raise JobFailedError(f"run {self.trigger_id} was cancelled", "CANCELED")
        if self.failure:
            cause = self.failure
            raise JobFailedError(f"run {self.trigger_id} failed: {cause.code}: {cause.summary}", cause.code)
        if self.state == "FAILED":
            raise JobFailedError(f"run {self.trigger_id} failed", "FAILED")
