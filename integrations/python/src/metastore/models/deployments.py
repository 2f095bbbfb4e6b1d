"""Defines the status of deployments."""

from __future__ import annotations

from pydantic import ConfigDict, Field

from ._base import Model, Time


class Problem(Model):
    """One reason why a deployment is unhealthy.

    `kind` is stalled-checkpoints, restarts, not-running, failing-savepoints or growing-lag.
    """

    kind: str
    since: Time
    cause: str


class Totals(Model):
    """The values of a whole Flink job at one time. A value is None if Flink does not report it."""

    at: Time | None = None
    records_in_per_second: float | None = None
    records_out_per_second: float | None = None
    lag_records: int | None = None
    watermark_delay_ms: int | None = None
    busy: float | None = None
    backpressured: float | None = None
    checkpoint_age_ms: int | None = None
    checkpoint_size_bytes: int | None = None
    checkpoint_duration_ms: int | None = None
    failed_checkpoints: int | None = None
    restarts: int | None = None
    slots: int | None = None
    needed_slots: int | None = None


class OperatorSample(Model):
    """The values of one vertex of a job's graph. `inputs` has ids, and `busy` and `backpressured` are from 0 to 1."""

    id: str = ""
    name: str = ""
    inputs: list[str] = Field(default_factory=list)
    parallelism: int = 0
    needed_parallelism: int | None = None
    state: str = ""
    records_in_per_second: float | None = None
    records_out_per_second: float | None = None
    lag_records: int | None = None
    watermark_delay_ms: int | None = None
    busy: float | None = None
    backpressured: float | None = None
    is_bottleneck: bool = False


class Sample(Model):
    """One measurement of a Flink job. An operator's inputs come before it."""

    totals: Totals = Field(default_factory=Totals)
    operators: list[OperatorSample] = Field(default_factory=list)
    autoscaler: str | None = None


class DeploymentRow(Model):
    """A row of the list of deployments.

    `health` is healthy, unhealthy, pending or inactive.
    """

    name: str
    status: str
    generation: int
    engine: str
    job_id: str | None = Field(default=None, validation_alias="job")
    waiting: str | None = None
    failure: str | None = None
    created_by: str | None = None
    team: str | None = None
    health: str | None = None
    problems: list[Problem] = Field(default_factory=list)
    totals: Totals | None = None


class DeploymentMetrics(Model):
    """The latest sample of a deployment's job, if it is recent, and the totals of the last hour, oldest first."""

    deployment: DeploymentRow
    sample: Sample | None = None
    history: list[Totals]


class DeploymentList(Model):
    """The body of a list."""

    deployments: list[DeploymentRow]
    unreadable: list[str]


class GenerationOutcome(Model):
    """What has become of a generation. `result` is pending, succeeded, failed, superseded, blocked or suspended."""

    result: str
    message: str


class DeploymentEvent(Model):
    """Something that a deployment has done or observed."""

    number: int
    at: Time
    is_warning: bool
    text: str


class Generation(Model):
    """One version of a deployment's run. `verdict` is pending, healthy, failed or superseded."""

    number: int
    verdict: str
    cause: str
    changed: list[str]
    jar: str
    job_id: str | None = Field(default=None, validation_alias="job")
    failure: str | None = None
    created_at: Time
    created_by: str | None = None
    flink_version: str | None = None
    outcome: GenerationOutcome | None = None


class Savepoint(Model):
    """A savepoint that a deployment took."""

    path: str
    generation: int
    manual: bool
    taken_at: Time
    disposal_failed_at: Time | None = None


class Checkpoint(Model):
    """The latest checkpoint of a deployment's job."""

    id: int | None = None
    path: str | None = None
    completed_at: Time | None = None


class Autoscale(Model):
    """How the parallelism of a deployment's operators follows their load. `mode` is apply or recommend.

    `max_parallelism` is required, and a duration is a text such as `10m`.
    """

    model_config = ConfigDict(defer_build=False)

    max_parallelism: int | None = None
    min_parallelism: int | None = None
    target_utilization: float | None = None
    catch_up: str | None = None
    window: str | None = None
    scale_down_after: str | None = None
    mode: str | None = None


class ScalingDecision(Model):
    """A rescale, or the result of a request for one. `is_partial` says that an operator got less than it needed."""

    number: int = 0
    at: Time | None = None
    slots_before: int = 0
    slots: int = 0
    reason: str = ""
    is_partial: bool = False


class ScalingAdvice(Model):
    """What the autoscaler would do but does not: a recommendation, or a limit that the job has reached."""

    text: str = ""
    is_limit: bool = False


class ScalingStatus(Model):
    """The result of a deployment's rescales. `parallelism` has the operators by their ids."""

    parallelism: dict[str, int] = Field(default_factory=dict)
    slots: int = 0
    rescales: int = 0
    is_rescaling: bool = False
    decisions: list[ScalingDecision] = Field(default_factory=list)
    advice: ScalingAdvice | None = None


class Policy(Model):
    """How a deployment upgrades its job and keeps its savepoints."""

    upgrade_mode: str | None = None
    health_timeout: str | None = None
    healthy_after: str | None = None
    savepoint_dir: str | None = None
    savepoint_interval: str | None = None
    savepoint_keep: int | None = None
    savepoint_format: str | None = None
    restore_timeout: str | None = None
    prune_state_after: str | None = None
    stall_timeout: str | None = None
    restart_after_stall: str | None = None
    start_early: bool | None = None
    autoscale: Autoscale | None = None


class Deployment(DeploymentRow):
    """A deployment with its generations and savepoints. `run` describes the job for users."""

    policy: Policy
    run: dict[str, str]
    script: str | None = None
    script_error: str | None = None
    starts_from: str
    generations: list[Generation]
    savepoints: list[Savepoint]
    checkpoint: Checkpoint | None = None
    events: list[DeploymentEvent] = Field(default_factory=list)
    scaling: ScalingStatus = Field(default_factory=ScalingStatus)


class Difference(Model):
    """A field that a request changes."""

    field: str
    old: str | None = None
    new: str | None = None
    diff: str | None = None


class DeploymentChange(Model):
    """What a request has changed. `generation` is the one that is to run."""

    generation: int
    is_new: bool
    starts_from: str
    differences: list[Difference]
    warnings: list[str]
    obstacles: list[str] = []
    """In a dry run, what would keep the job from starting."""
    check: str | None = None
    """With `plan`, the trigger id of the run that checks the job."""
    earlier_failure: str | None = None
    """Why `generation` has failed, if the request equals it and was not applied. Pass `retry` to apply it."""


class StateRow(Model):
    """A job's checkpoints, a savepoint or another entry of the state directory. Its paths are relative to that."""

    path: str
    bytes: int
    files: int
    modified_at: Time
    checkpoint: str | None = None
    status: str
    reason: str


class StateReport(Model):
    """The content of the state directory, and what needs it."""

    directory: str
    node: str
    entries: list[StateRow]
    warnings: list[str]
