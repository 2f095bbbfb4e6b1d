"""Applies, watches and changes deployments."""

from __future__ import annotations

import builtins
import logging
import uuid
from typing import Literal

from ._io import Blocking, blocking
from ._session import Deadline, Session, pauses
from .errors import ConflictError, JobFailedError, NotFoundError
from .models._base import parse
from .models.deployments import (
    Autoscale,
    Deployment,
    DeploymentChange,
    DeploymentList,
    DeploymentMetrics,
    DeploymentRow,
    StateReport,
)
from .models.spec import Duration, RunSpec, duration_text

_log = logging.getLogger("metastore")

_POLL_INTERVAL = 0.5
# A dispatcher makes three requests to a node for a prune, and waits up to five minutes for each.
_STATE_WAIT = 900.0


class AsyncDeployments:
    """The deployments of a cluster, by name. A change returns once it is stored, and `wait` once it has taken effect.

    A call with the `request_id` of an earlier one starts no second job or savepoint, so give each change its own.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        # The generation of each deployment's last `apply`, until a `wait` has reported it or another change follows.
        self._applied: dict[str, int] = {}

    async def apply(
        self,
        name: str,
        spec: RunSpec,
        *,
        upgrade_mode: Literal["savepoint", "last-state", "stateless"] | None = None,
        health_timeout: Duration | None = None,
        healthy_after: Duration | None = None,
        savepoint_interval: Duration | None = None,
        savepoint_keep: int | None = None,
        savepoint_dir: str | None = None,
        savepoint_format: Literal["canonical", "native"] | None = None,
        restore_timeout: Duration | None = None,
        prune_state_after: Duration | None = None,
        stall_timeout: Duration | None = None,
        restart_after_stall: Duration | None = None,
        start_early: bool | None = None,
        autoscale: Autoscale | None = None,
        from_savepoint: str | None = None,
        without_state: bool = False,
        adopt: str | None = None,
        dry_run: bool = False,
        plan: bool = False,
        retry: bool = False,
        request_id: str | None = None,
    ) -> DeploymentChange:
        """Creates a deployment, or changes it. A setting that is not given returns to its default.

        If an earlier deployment of this name has left state, a new one raises `ConflictError` unless it has
        `from_savepoint`, `without_state`, `adopt` or the upgrade mode `stateless`.
        """
        policy = {
            "upgrade-mode": upgrade_mode,
            "health-timeout": duration_text(health_timeout),
            "healthy-after": duration_text(healthy_after),
            "savepoint-interval": duration_text(savepoint_interval),
            "savepoint-keep": savepoint_keep,
            "savepoint-dir": savepoint_dir,
            "savepoint-format": savepoint_format,
            "restore-timeout": duration_text(restore_timeout),
            "prune-state-after": duration_text(prune_state_after),
            "stall-timeout": duration_text(stall_timeout),
            "restart-after-stall": duration_text(restart_after_stall),
            "start-early": start_early,
            "autoscale": None if autoscale is None else autoscale.model_dump(by_alias=True, exclude_none=True),
        }
        body = {key: value for key, value in policy.items() if value is not None} | {"run": spec.body()}
        query = _query(request_id, from_savepoint, without_state) | {"adopt": adopt, "dry-run": dry_run}
        query |= {"plan": plan or None, "retry": retry or None}
        response = await self._session.request(
            "PUT", "/deployments/{name}", name, query=query, body=body, jar=spec.attachment()
        )
        change = parse(DeploymentChange, response)
        if not (dry_run or plan):
            self._applied[name] = change.generation
        return change

    async def get(self, name: str) -> Deployment:
        """Returns a deployment with its generations and savepoints."""
        return parse(Deployment, await self._session.request("GET", "/deployments/{name}", name))

    async def metrics(self, name: str) -> DeploymentMetrics:
        """Returns the rates, lag and bottleneck of a deployment's Flink job, and its totals over the last hour."""
        return parse(DeploymentMetrics, await self._session.request("GET", "/deployments/{name}/metrics", name))

    async def list(self) -> builtins.list[DeploymentRow]:
        """Returns the deployments, and logs a warning for each whose record is damaged."""
        listed = parse(DeploymentList, await self._session.request("GET", "/deployments"))
        for record in listed.unreadable:
            _log.warning("skipped an unreadable deployment: %s", record)
        return listed.deployments

    async def wait(self, name: str, generation: int | None = None, *, timeout: float | None = None) -> Deployment:
        """Waits until a generation, by default the desired one, is healthy and runs. A failure raises `JobFailedError`.

        Without `generation`, it also raises if this client's preceding `apply` has failed and was rolled back, or has
        repeated a version that failed earlier.
        """
        deadline, polls = Deadline(timeout), pauses(_POLL_INTERVAL)
        while True:
            deployment = await self.get(name)
            if generation is None:
                generation = _awaited_generation(deployment, self._applied.get(name))
            subject = f"generation {generation} of deployment {name}"
            found = next((row for row in deployment.generations if row.number == generation), None)
            if found is None or found.outcome is None:
                raise NotFoundError(f"{subject} does not exist, or is no longer retained", "NOT_FOUND")
            result, message = found.outcome.result, f"deployment {name} is {deployment.status}: {found.outcome.message}"
            if result != "pending":
                self._applied.pop(name, None)
            if result == "succeeded":
                return deployment
            if result == "failed":
                raise JobFailedError(message, "FAILED")
            if result != "pending":
                raise ConflictError(message, "FENCED" if result == "superseded" else "WRONG_STATE")
            deadline.check(f"{subject} is {found.verdict} and not ready ({found.outcome.message})")
            await self._session.io.sleep(min(next(polls), deadline.left()))

    async def suspend(self, name: str) -> DeploymentChange:
        """Stops the job as for an upgrade, and starts no other."""
        return await self._act(name, "suspend", {})

    async def resume(
        self, name: str, *, from_savepoint: str | None = None, without_state: bool = False, request_id: str | None = None
    ) -> DeploymentChange:
        """Starts the job of a suspended or blocked deployment."""
        return await self._act(name, "resume", _query(request_id, from_savepoint, without_state))

    async def restart(
        self, name: str, *, from_savepoint: str | None = None, without_state: bool = False, request_id: str | None = None
    ) -> DeploymentChange:
        """Replaces the job with one of the same run."""
        return await self._act(name, "restart", _query(request_id, from_savepoint, without_state))

    async def rollback(
        self,
        name: str,
        *,
        to: int | None = None,
        from_savepoint: str | None = None,
        without_state: bool = False,
        request_id: str | None = None,
    ) -> DeploymentChange:
        """Upgrades to the run of generation `to`, by default the last healthy one with another run."""
        return await self._act(name, "rollback", _query(request_id, from_savepoint, without_state) | {"to": to})

    async def scale(self, name: str, parallelism: int, *, operator: str | None = None) -> DeploymentChange:
        """Rescales the running job, or the operator with this id or name. The result appears in `Deployment.scaling`."""
        return await self._act(name, "scale", {"parallelism": parallelism, "operator": operator})

    async def reset_scale(self, name: str, *, request_id: str | None = None) -> DeploymentChange:
        """Replaces the job with one whose operators have the parallelism of the program."""
        return await self._act(name, "reset-scale", _query(request_id))

    async def savepoint(self, name: str, *, request_id: str | None = None) -> DeploymentChange:
        """Requests a savepoint, which then appears in `Deployment.savepoints`."""
        return await self._act(name, "savepoint", _query(request_id))

    async def state(
        self, name: str | None = None, *, older_than: Duration | None = None, orphans: bool = False
    ) -> StateReport:
        """Lists the state directory, or a deployment's part of it. `prune_state` deletes what is `unused` here."""
        query = {"deployment": name, "older-than": duration_text(older_than), "orphans": orphans}
        return parse(StateReport, await self._session.request("GET", "/state", query=query, wait=_STATE_WAIT))

    async def prune_state(
        self, name: str | None = None, *, older_than: Duration | None = None, orphans: bool = False
    ) -> StateReport:
        """Deletes unused state, and reports each entry as `deleted` or `failed`. `orphans`, or no `name`, needs an admin."""
        query: dict[str, object] = {"older-than": duration_text(older_than)}
        if name is None or orphans:
            query |= {"deployment": name, "orphans": orphans}
            response = await self._session.request("POST", "/state/prune", query=query, wait=_STATE_WAIT)
        else:
            response = await self._session.request(
                "POST", "/deployments/{name}/prune-state", name, query=query, wait=_STATE_WAIT
            )
        return parse(StateReport, response)

    async def delete(self, name: str, *, force: bool = False) -> None:
        """Deletes a deployment once its job has stopped. `force` cancels the job without a savepoint."""
        await self._session.request("DELETE", "/deployments/{name}", name, query={"force": force})
        self._applied.pop(name, None)

    async def _act(self, name: str, action: str, query: dict[str, object]) -> DeploymentChange:
        response = await self._session.request("POST", "/deployments/{name}/{action}", name, action, query=query)
        self._applied.pop(name, None)
        return parse(DeploymentChange, response)


class Deployments(Blocking[AsyncDeployments]):
    """The deployments of a cluster, by name. A change returns once it is stored, and `wait` once it has taken effect.

    A call with the `request_id` of an earlier one starts no second job or savepoint, so give each change its own.
    """

    apply = blocking(AsyncDeployments.apply)
    get = blocking(AsyncDeployments.get)
    metrics = blocking(AsyncDeployments.metrics)
    list = blocking(AsyncDeployments.list)
    wait = blocking(AsyncDeployments.wait)
    suspend = blocking(AsyncDeployments.suspend)
    resume = blocking(AsyncDeployments.resume)
    restart = blocking(AsyncDeployments.restart)
    rollback = blocking(AsyncDeployments.rollback)
    scale = blocking(AsyncDeployments.scale)
    reset_scale = blocking(AsyncDeployments.reset_scale)
    savepoint = blocking(AsyncDeployments.savepoint)
    state = blocking(AsyncDeployments.state)
    prune_state = blocking(AsyncDeployments.prune_state)
    delete = blocking(AsyncDeployments.delete)


def _awaited_generation(deployment: Deployment, applied: int | None) -> int:
    """Returns the desired generation, unless the deployment has abandoned the applied one."""
    for row in deployment.generations:
        if row.number == applied and (row.verdict == "failed" or row.number > deployment.generation):
            return row.number
    return deployment.generation


def _query(request_id: str | None, from_savepoint: str | None = None, without_state: bool = False) -> dict[str, object]:
    request_id = uuid.uuid4().hex if request_id is None else request_id
    return {"request-id": request_id, "from-savepoint": from_savepoint, "without-state": without_state}
