"""Defines the synchronous and the asynchronous client."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Self, Unpack

from ._io import AsyncIo, BlockingIo, finish
from ._session import Session
from .deployments import AsyncDeployments, Deployments
from .packages import AsyncPackages, Packages
from .runs import AsyncRuns, Runs
from .schedules import AsyncSchedules, Schedules
from .settings import Credentials, StrPath, resolve


class Client:
    """A client that blocks. Threads can share it.

    `dispatchers` are URLs, in a list or separated by commas, and `context` is a context file of metactl. Without either,
    the client uses metactl's variables and default context. Without a token or a certificate, it uses the session of
    `metactl login` for those dispatchers.

    `timeout` is the number of seconds that a dispatcher may stay silent before the next one is tried. Once all have
    failed, a request is retried for `retry_timeout` seconds.
    """

    def __init__(
        self,
        dispatchers: str | Sequence[str] | None = None,
        *,
        context: StrPath | None = None,
        timeout: float = 30.0,
        retry_timeout: float = 60.0,
        **credentials: Unpack[Credentials],
    ) -> None:
        self._session = Session(BlockingIo, resolve(dispatchers, context, credentials), timeout, retry_timeout)
        self.runs = Runs(AsyncRuns(self._session))
        self.packages = Packages(AsyncPackages(self._session))
        self.deployments = Deployments(AsyncDeployments(self._session))
        self.schedules = Schedules(AsyncSchedules(self._session))

    def close(self) -> None:
        """Closes the connections."""
        finish(self._session.io.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class AsyncClient:
    """A client for asyncio, with the arguments and methods of `Client`. The tasks of one event loop can share it."""

    def __init__(
        self,
        dispatchers: str | Sequence[str] | None = None,
        *,
        context: StrPath | None = None,
        timeout: float = 30.0,
        retry_timeout: float = 60.0,
        **credentials: Unpack[Credentials],
    ) -> None:
        self._session = Session(AsyncIo, resolve(dispatchers, context, credentials), timeout, retry_timeout)
        self.runs = AsyncRuns(self._session)
        self.packages = AsyncPackages(self._session)
        self.deployments = AsyncDeployments(self._session)
        self.schedules = AsyncSchedules(self._session)

    async def close(self) -> None:
        """Closes the connections."""
        await self._session.io.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()
