"""Sends requests to whichever dispatcher responds, and retries them.

A request with an unknown outcome is sent again, because it is idempotent by its nature or by a key that is chosen before
the first try. The exception is the upload of a JAR, whose repetition leaves an unused copy. Once a try may have been
applied, the request succeeds, or its exception says that the outcome is unknown and names that key.
"""

from __future__ import annotations

import json
import logging
import random
import re
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

import httpx

from . import _tls, errors
from ._io import Io
from .errors import (
    InvalidRequestError,
    MetastoreError,
    NotFoundError,
    OverloadedError,
    TlsError,
    UnavailableError,
    WaitTimeoutError,
)
from .settings import Settings

_log = logging.getLogger("metastore")

_CONNECT_TIMEOUT = 5.0
_FIRST_PAUSE = 0.01
_FIRST_BACKOFF = 0.1
_MAX_BACKOFF = 5.0
# A dispatcher responds only after it has copied an attached JAR to the nodes. This is the slowest rate that is allowed for.
_JAR_BYTES_PER_SECOND = 1 << 20


class Deadline:
    """The end of a wait. A timeout of None never expires."""

    def __init__(self, timeout: float | None) -> None:
        self._timeout = timeout
        self._end = time.monotonic() + (float("inf") if timeout is None else timeout)

    def left(self) -> float:
        """Returns the remaining seconds."""
        return max(0.0, self._end - time.monotonic())

    def check(self, state: str) -> None:
        """Raises if the deadline has passed. `state` says what the wait has not reached."""
        if not self.left():
            raise WaitTimeoutError(f"{state} after {self._timeout:g} s")


def pauses(longest: float) -> Iterator[float]:
    """Yields the seconds between polls. They start short, so that a quick result is seen early, and double."""
    seconds = _FIRST_PAUSE
    while True:
        yield min(seconds, longest)
        seconds = min(2 * seconds, longest)


class Session:
    """The connections to one cluster. Threads or tasks can share it."""

    def __init__(self, io: Callable[..., Io], settings: Settings, timeout: float, retry_timeout: float) -> None:
        self._urls, token = settings.urls(), settings.bearer()
        self._timeout, self._retry_timeout = timeout, retry_timeout
        self._preferred = 0
        headers = {"User-Agent": "metastore-python"} | ({"Authorization": f"Bearer {token}"} if token else {})
        headers |= {"X-Metastore-Team": settings.team} if settings.team else {}
        # As in metactl, the proxy variables are ignored. Long polls must not wait for each other's connections.
        limits = httpx.Limits(max_connections=None, max_keepalive_connections=20)
        self.io = io(headers=headers, verify=_tls.context_of(settings), trust_env=False, limits=limits)

    @property
    def url(self) -> str:
        """The dispatcher that responded last."""
        return self._urls[self._preferred]

    async def request(
        self,
        method: str,
        route: str,
        *segments: str,
        query: Mapping[str, object] | None = None,
        body: Mapping[str, Any] | bytes | None = None,
        jar: Path | None = None,
        wait: float = 0.0,
        retry: bool = True,
    ) -> httpx.Response:
        """Returns a successful response, or raises.

        `segments` replace the placeholders of `route`. With `jar`, the request is a form. `wait` is how long the server
        may hold the request. Without `retry`, each dispatcher is tried once.
        """
        path, parameters = _path(route, segments), _parameters(query or {})
        wait += (await self.io.offload(jar.stat)).st_size / _JAR_BYTES_PER_SECOND if jar else 0
        timeout = httpx.Timeout(self._timeout + wait, connect=min(_CONNECT_TIMEOUT, self._timeout))
        backoff, deadline, may_be_applied = _FIRST_BACKOFF, None, False
        changes = method != "GET" and not parameters.get("dry-run")
        retry_timeout, after_overloaded = self._retry_timeout if retry else 0, None
        while True:
            failures: list[MetastoreError] = []
            first, retry_after = self._preferred if after_overloaded is None else after_overloaded, 0.0
            for index in [*range(first, len(self._urls)), *range(first)]:
                try:
                    response = await self._send(method, self._urls[index] + path, parameters, body, jar, timeout)
                except httpx.RequestError as error:
                    may_be_applied |= not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
                    failures.append(_of_transport(self._urls[index], error))
                    continue
                failure = None if response.is_success else errors.of_response(response)
                if failure and _is_transient(failure):
                    may_be_applied |= response.is_server_error and not isinstance(failure, OverloadedError)
                    retry_after = max(retry_after, _retry_after(response))
                    failures.append(failure)
                    if isinstance(failure, OverloadedError) and retry_timeout:
                        # The next dispatcher is tried only after a pause, because it may be overloaded too.
                        after_overloaded = index + 1
                        break
                    continue
                self._preferred = index
                # If a repeated deletion finds nothing, an earlier try has succeeded.
                if failure and not (method == "DELETE" and may_be_applied and isinstance(failure, NotFoundError)):
                    is_open = may_be_applied and changes and not isinstance(failure, InvalidRequestError)
                    raise _with_unknown_outcome(failure, parameters, body) if is_open else failure
                return response
            deadline = deadline or Deadline(retry_timeout)
            summary = _summary(failures, may_be_applied=may_be_applied and changes)
            if isinstance(summary, TlsError) or not deadline.left():
                raise _with_unknown_outcome(summary, parameters, body) if may_be_applied and changes else summary
            _log.warning("%s %s failed; retrying: %s", method, path, summary)
            await self.io.sleep(min(retry_after + random.uniform(backoff / 2, backoff), deadline.left()))
            backoff = min(2 * backoff, _MAX_BACKOFF)

    async def pages(self, method: str, route: str, query: Mapping[str, object]) -> AsyncIterator[httpx.Response]:
        """Yields the pages of a list. Only the query of a `Link` is used, because any dispatcher can continue."""
        while True:
            response = await self.request(method, route, query=query)
            yield response
            if "next" not in response.links:
                return
            following = httpx.URL(response.links["next"]["url"]).params
            query = {name: following.get_list(name) for name in following}

    async def _send(
        self,
        method: str,
        url: str,
        parameters: dict[str, Any],
        body: Mapping[str, Any] | bytes | None,
        jar: Path | None,
        timeout: httpx.Timeout,
    ) -> httpx.Response:
        with ExitStack() as opened:
            content: dict[str, Any] = {"content" if isinstance(body, bytes) else "json": body}
            if jar is not None:
                request = {} if body is None else {"request": (None, json.dumps(body), "application/json")}
                content = {"files": {**request, "jarfile": (jar.name, opened.enter_context(jar.open("rb")))}}
            return await self.io.request(method, url, params=parameters, timeout=timeout, **content)


def segment(text: str) -> str:
    """Encodes a name or an id as one segment of a path."""
    if not isinstance(text, str):
        raise InvalidRequestError(f"expected a name, a version or an id, found {text!r}; put it in quotes", "BAD_REQUEST")
    if text in ("", ".", ".."):
        # These would select another route.
        raise InvalidRequestError(f"{text!r} is not a valid name or id", "BAD_REQUEST")
    return quote(text, safe="")


def _path(route: str, segments: tuple[str, ...]) -> str:
    return re.sub(r"\{\w+\}", "{}", route).format(*map(segment, segments))


def _parameters(query: Mapping[str, object]) -> dict[str, Any]:
    """Leaves out None and False, which are the defaults."""
    if floats := [name for name, value in query.items() if isinstance(value, float)]:
        raise InvalidRequestError(f"{floats[0]} is a float; pass an integer, or put text in quotes", "BAD_REQUEST")
    given = {name: value for name, value in query.items() if value is not None and value is not False}
    return {name: _rfc3339(value) if isinstance(value, datetime) else value for name, value in given.items()}


def _rfc3339(value: datetime) -> str:
    if value.utcoffset() is None:
        raise InvalidRequestError(f"the time {value} has no time zone; set its tzinfo", "BAD_REQUEST")
    return value.isoformat()


def _is_transient(failure: MetastoreError) -> bool:
    # A 500 with a code is a verdict, such as a rollback or a damaged record.
    return isinstance(failure, UnavailableError) or (failure.status == 500 and failure.code is None)


def _retry_after(response: httpx.Response) -> float:
    seconds = response.headers.get("retry-after", "")
    return float(seconds) if seconds.isdecimal() else 0.0


def _of_transport(url: str, error: httpx.RequestError) -> MetastoreError:
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, ssl.SSLCertVerificationError):
            return TlsError(f"cannot verify {url}: {cause}")
        cause = cause.__cause__ or cause.__context__
    return UnavailableError(f"no response from {url}: {str(error) or type(error).__name__}")


def _with_unknown_outcome(
    failure: MetastoreError, parameters: Mapping[str, Any], body: Mapping[str, Any] | bytes | None
) -> MetastoreError:
    """Adds how to repeat a call of which a try may have been applied."""
    advice = "repeat the call"
    if isinstance(body, Mapping) and "triggerId" in body:
        advice += f" with the trigger id {body['triggerId']}"
    elif "request-id" in parameters:
        advice += f" with the request id {parameters['request-id']}"
    error = type(failure)(f"{failure}; the outcome is unknown, so {advice}", failure.code, failure.status)
    error.may_be_applied = True
    return error


def _summary(failures: list[MetastoreError], *, may_be_applied: bool) -> MetastoreError:
    """Combines the failures of all dispatchers. The status and the code are those of one that responded."""
    message = "; ".join(dict.fromkeys(map(str, failures)))
    if not may_be_applied and all(isinstance(failure, TlsError) for failure in failures):
        return TlsError(message)
    if overloaded := next((failure for failure in failures if isinstance(failure, OverloadedError)), None):
        if may_be_applied:
            message = "the cluster is overloaded, and an earlier try may have been applied"
            return UnavailableError(message, overloaded.code, overloaded.status)
        return OverloadedError(message, overloaded.code, overloaded.status)
    best = max(failures, key=lambda failure: (failure.code is not None, failure.status is not None))
    return UnavailableError(message, best.code, best.status)
