"""Submits, finds, follows and cancels runs."""

from __future__ import annotations

import logging
import uuid
from collections.abc import AsyncIterator, Mapping
from datetime import UTC, datetime, timedelta

import httpx

from ._io import Blocking, blocking, blocking_iterator
from ._session import Deadline, Session, pauses, segment
from .errors import ConflictError, ExpiredError, InvalidRequestError, MetastoreError, NotFoundError, UnavailableError
from .models._base import parse
from .models.runs import ENDED_STATES, Failure, FailureCause, History, Run, RunRow, RunStatus, Triggered, WorkFiles
from .models.spec import RunSpec
from .output import Line, Stream, StreamReader

_log = logging.getLogger("metastore")

# The length of one long poll in seconds, below the idle timeout of common proxies.
_LONG_POLL = 20.0
_PAGE_ROWS = 1000
# A node keeps the output of this many attempts of a job.
_KEPT_ATTEMPTS = 5
# Seconds that `follow` waits for a restarting node, which reports the end of its jobs before it serves their output.
_NODE_RETURN = 5.0
_STREAMS: tuple[Stream, ...] = ("stdout", "stderr")


class AsyncRuns:
    """The runs of a cluster, by trigger id."""

    def __init__(self, session: Session) -> None:
        self._session = session

    async def submit(self, spec: RunSpec, *, trigger_id: str | None = None) -> str:
        """Stores a run, and returns its trigger id.

        Every retry uses the same id, so one call starts at most one job. Pass your own id to extend that to a repeated
        call, such as after `UnavailableError` or a crash.
        """
        trigger_id = uuid.uuid4().hex if trigger_id is None else trigger_id
        body = spec.body() | {"triggerId": trigger_id}
        response = await self._session.request("POST", "/run-async", body=body, jar=spec.attachment())
        triggered = parse(Triggered, response)
        for warning in triggered.warnings:
            _log.warning("run %s: %s", triggered.trigger_id, warning)
        return triggered.trigger_id

    async def get(self, trigger_id: str) -> Run:
        """Returns the state of a run. It raises `ExpiredError` once `job.retention` has passed."""
        return await self._read(trigger_id)

    async def wait(self, trigger_id: str, *, timeout: float | None = None, check: bool = True) -> Run:
        """Waits for the end of a run's job. With `check`, it raises `JobFailedError` unless the job has finished."""
        deadline, run = Deadline(timeout), await self._read(trigger_id)
        while not run.has_ended:
            deadline.check(_describe(run))
            run = await self._next(run, min(_LONG_POLL, deadline.left()))
        if check:
            run.raise_for_failure()
        return run

    async def history(self, trigger_id: str) -> History:
        """Returns the events, the attempts and the failure of a run."""
        return parse(History, await self._session.request("GET", "/run-async/{triggerid}/history", trigger_id))

    async def list(
        self,
        *,
        state: str | None = None,
        labels: Mapping[str, str] | None = None,
        submitter: str | None = None,
        team: str | None = None,
        node: str | None = None,
        since: datetime | None = None,
        until: datetime | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[RunRow]:
        """Yields the runs that meet all filters, newest first, and fetches pages as needed."""
        if limit is not None and limit < 1:
            raise InvalidRequestError(f"limit must be at least 1, not {limit}", "BAD_REQUEST")
        if keys := [key for key, value in (labels or {}).items() if isinstance(value, float | bool)]:
            raise InvalidRequestError(f"label {keys[0]} is a float or a boolean; put it in quotes", "BAD_REQUEST")
        label = [f"{key}={value}" for key, value in (labels or {}).items()]
        filters = {"state": state, "label": label, "submitter": submitter, "node": node, "since": since, "until": until}
        query = filters | {"team": team, "order": "newest", "limit": min(limit or _PAGE_ROWS, _PAGE_ROWS)}
        count = 0
        async for page in self._session.pages("GET", "/run-async", query):
            for row in parse(list[RunRow], page):
                yield row
                count += 1
                if count == limit:
                    return

    async def output(
        self,
        trigger_id: str,
        *,
        stream: Stream = "stdout",
        attempt: int | None = None,
        since: datetime | timedelta | None = None,
    ) -> str:
        """Returns what one attempt has written so far, by default the latest. It is empty before the first attempt.

        `since`, a time or an age, leaves out older lines.
        """
        query = {"since": _time_of(since)}
        run = await self._read(trigger_id)
        if attempt is None and run.attempts == 0:
            return ""
        route, number = "/jobs/{jobid}/attempts/{attempt}/{stream}", "latest" if attempt is None else str(attempt)
        response = await self._session.request("GET", route, run.job_id, number, stream, query=query, retry=False)
        return response.content.decode(errors="replace")

    async def follow(
        self,
        trigger_id: str,
        *,
        since: datetime | timedelta | None = None,
        poll_interval: float = 1.0,
        timeout: float | None = None,
    ) -> AsyncIterator[Line]:
        """Yields the lines of both streams from attempt to attempt, until the job ends. `wait` then has the outcome.

        `since`, a time or an age, leaves out older lines. `poll_interval` is the longest pause between reads, in seconds.
        """
        start = _time_of(since)
        deadline, run = Deadline(timeout), await self._read(trigger_id)
        attempt = max(1, run.attempts - _KEPT_ATTEMPTS + 1)
        readers = [StreamReader(self._session, run.job_id, attempt, stream, start) for stream in _STREAMS]
        polls = pauses(poll_interval)
        while True:
            is_final = run.has_ended or run.attempts > attempt
            node_return = Deadline(_NODE_RETURN if run.has_ended and run.attempts == attempt else 0)
            for reader in readers if run.attempts >= attempt else ():
                try:
                    async for line in reader.read(node_return):
                        yield line
                except (NotFoundError, UnavailableError) as error:
                    # Before that, the attempt may have no output yet, or its node may return.
                    if is_final:
                        yield Line(attempt, "notice", f"failed to read the rest of {reader.stream}: {error}")
                for line in reader.flush() if is_final else ():
                    yield line
            if run.attempts > attempt:
                attempt += 1
                readers = [StreamReader(self._session, run.job_id, attempt, stream, start) for stream in _STREAMS]
                yield Line(attempt, "notice", f"attempt {attempt} has started")
            elif run.has_ended:
                return
            else:
                deadline.check(_describe(run))
                before, run = run, await self._next(run, min(next(polls), deadline.left()))
                # Output is most likely soon after a start. Output itself resets nothing, to bound a talkative job's polls.
                if (run.state, run.attempts) != (before.state, before.attempts):
                    polls = pauses(poll_interval)

    async def files(self, trigger_id: str, path: str = "", *, attempt: int | None = None) -> WorkFiles:
        """Lists a directory in the working directory of one attempt, by default the latest."""
        job_id = (await self._read(trigger_id)).job_id
        page = parse(WorkFiles, await self._files(job_id, attempt, {"path": path}))
        entries = [*page.entries]
        while page.next is not None:
            page = parse(WorkFiles, await self._files(job_id, page.attempt, {"path": path, "cursor": page.next}))
            entries += page.entries
        return page.model_copy(update={"entries": sorted(entries, key=lambda entry: entry.path)})

    async def read_file(self, trigger_id: str, path: str, *, attempt: int | None = None, masked: bool = False) -> bytes:
        """Returns a whole file of the working directory, so copy one that does not fit into memory with `metactl`.

        A file that contains the value of one of the job's secrets raises an error, unless `masked` replaces the value.
        """
        query = {"path": path, "download": "masked" if masked else "exact"}
        return (await self._files((await self._read(trigger_id)).job_id, attempt, query)).content

    async def _files(self, job_id: str, attempt: int | None, query: Mapping[str, object]) -> httpx.Response:
        number = "latest" if attempt is None else str(attempt)
        return await self._session.request(
            "GET", "/jobs/{jobid}/attempts/{attempt}/files", job_id, number, query=query, retry=False
        )

    async def cancel(self, trigger_id: str, *, wait: bool = False, timeout: float | None = None) -> None:
        """Cancels a run's job, unless it has ended, and keeps the run. With `wait`, it returns once the job has stopped."""
        deadline, run = Deadline(timeout), await self._read(trigger_id)
        if not run.is_active:
            return
        try:
            await self._session.request("PATCH", "/jobs/{jobid}", run.job_id, query={"mode": "cancel"})
        except ConflictError:
            if (await self._read(trigger_id)).is_active:
                raise
        while wait and run.is_active:
            deadline.check(_describe(run))
            run = await self._next(run, min(_LONG_POLL, deadline.left()))

    async def delete(self, trigger_id: str, *, keep_job: bool = False) -> None:
        """Deletes a run, whose trigger id stays reserved. A job that is not created yet is cancelled.

        A job that is created and has not ended raises `ConflictError`. With `keep_job`, it keeps running without its run.
        """
        try:
            response = await self._session.request("GET", "/run-async/{triggerid}", trigger_id)
            run = parse(RunStatus, response).run
        except MetastoreError as error:
            # A run that is deleted already, has expired or is damaged can be deleted.
            if not isinstance(error, (NotFoundError, ExpiredError)) and error.code != "UNREADABLE":
                raise
            run = None
        if run and run.job_state not in (None, "CANCELLING", *ENDED_STATES) and keep_job != (run.phase == "COMPLETED"):
            if keep_job:
                advice = "is in progress, so deleting it cancels its job: wait until the job is created, or omit keep_job"
            else:
                advice = "has a job that would keep running: cancel the run first, or pass keep_job=True"
            raise ConflictError(f"run {trigger_id} {advice}", "WRONG_STATE")
        await self._session.request("DELETE", "/run-async/{triggerid}", trigger_id, wait=_LONG_POLL)

    def console_url(self, trigger_id: str) -> str:
        """Returns the run's page in the web console."""
        return f"{self._session.url}/ui/runs/{segment(trigger_id)}"

    async def _next(self, run: Run, seconds: float) -> Run:
        """Returns the run once it or its job has changed, or after `seconds`."""
        if run.details is None:
            await self._session.io.sleep(seconds)
            return await self._read(run.trigger_id)
        query = {"wait": f"{max(1, round(seconds * 1000))}ms", "revision": run.details.revision}
        return await self._read(run.trigger_id, query, seconds)

    async def _read(self, trigger_id: str, query: Mapping[str, object] | None = None, wait: float = 0.0) -> Run:
        try:
            response = await self._session.request("GET", "/run-async/{triggerid}", trigger_id, query=query, wait=wait)
        except ExpiredError:
            # The job's record outlives that of the run.
            past = await self.history(trigger_id)
            attempts = max((attempt.number for attempt in past.attempts), default=0)
            return Run(trigger_id, past.job_id, past.state, attempts, past.failure, None)
        status = parse(RunStatus, response)
        details, state = status.run, status.run.job_state
        cause = details.main_failure or (status.operation.failure_cause if status.operation else None)
        if state is None and cause is not None:
            state = "CANCELED" if cause.code == "CANCELED" else "FAILED"
        elif state is None:
            raise ExpiredError(f"the final state of run {trigger_id} is no longer retained (job.retention)")
        failure = (await self.history(trigger_id)).failure if details.job_state == "FAILED" else None
        if failure is None and cause is not None and state != "CANCELED":
            failure = _failure_of(cause)
        return Run(trigger_id, details.job_id, state, details.attempts, failure, details)


class Runs(Blocking[AsyncRuns]):
    """The runs of a cluster, by trigger id."""

    submit = blocking(AsyncRuns.submit)
    get = blocking(AsyncRuns.get)
    wait = blocking(AsyncRuns.wait)
    history = blocking(AsyncRuns.history)
    list = blocking_iterator(AsyncRuns.list)
    output = blocking(AsyncRuns.output)
    follow = blocking_iterator(AsyncRuns.follow)
    files = blocking(AsyncRuns.files)
    read_file = blocking(AsyncRuns.read_file)
    cancel = blocking(AsyncRuns.cancel)
    delete = blocking(AsyncRuns.delete)

    def console_url(self, trigger_id: str) -> str:
        """Returns the run's page in the web console."""
        return self._inner.console_url(trigger_id)


def _time_of(since: datetime | timedelta | None) -> datetime | None:
    if not isinstance(since, timedelta):
        return since
    if since < timedelta(0):
        raise InvalidRequestError(f"since is an age, which cannot be negative: {since}", "BAD_REQUEST")
    now = datetime.now(UTC)
    # The server knows no time before 1970.
    return now - min(since, now - datetime.fromtimestamp(0, UTC))


def _failure_of(cause: FailureCause) -> Failure:
    return Failure(code=cause.code, summary=cause.stack_trace.partition("\n")[0], text=cause.stack_trace)


def _describe(run: Run) -> str:
    waiting = f" ({run.details.waiting})" if run.details and run.details.waiting else ""
    return f"run {run.trigger_id} is still {run.state}{waiting}"
