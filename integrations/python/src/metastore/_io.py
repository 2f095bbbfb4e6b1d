"""Lets one implementation serve the synchronous and the asynchronous client.

All logic is written as coroutines that wait only through an `Io`. Those of `BlockingIo` block and never suspend, so
`finish` can run the logic without an event loop or a thread.
"""

from __future__ import annotations

import functools
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar

import httpx

A = TypeVar("A")
P = ParamSpec("P")
T = TypeVar("T")


class Io(Protocol):
    """Everything that the client waits for."""

    async def request(self, method: str, url: str, **arguments: Any) -> httpx.Response: ...

    async def sleep(self, seconds: float) -> None: ...

    async def offload(self, work: Callable[[], T]) -> T: ...

    async def close(self) -> None: ...


class AsyncIo:
    """Waits in asyncio's event loop."""

    def __init__(self, **arguments: Any) -> None:
        # Imported here, because it would add a tenth to the start of a synchronous program.
        import asyncio

        self._sleep, self._to_thread = asyncio.sleep, asyncio.to_thread
        self._http = httpx.AsyncClient(**arguments)

    async def request(self, method: str, url: str, **arguments: Any) -> httpx.Response:
        return await self._http.request(method, url, **arguments)

    async def sleep(self, seconds: float) -> None:
        await self._sleep(seconds)

    async def offload(self, work: Callable[[], T]) -> T:
        return await self._to_thread(work)

    async def close(self) -> None:
        await self._http.aclose()


class BlockingIo:
    """Blocks the calling thread."""

    def __init__(self, **arguments: Any) -> None:
        self._http = httpx.Client(**arguments)

    async def request(self, method: str, url: str, **arguments: Any) -> httpx.Response:
        return self._http.request(method, url, **arguments)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 (there is no event loop)

    async def offload(self, work: Callable[[], T]) -> T:
        return work()

    async def close(self) -> None:
        self._http.close()


def finish(awaitable: Awaitable[T]) -> T:
    """Runs logic that waits only through a `BlockingIo`."""
    try:
        next(awaitable.__await__())
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise RuntimeError("a coroutine of the synchronous client was suspended")


class Blocking(Generic[A]):
    """The synchronous form of the asynchronous class `A`."""

    def __init__(self, inner: A) -> None:
        self._inner = inner


def blocking(method: Callable[Concatenate[A, P], Awaitable[T]]) -> Callable[Concatenate[Blocking[A], P], T]:
    """Turns a coroutine method of `A` into a method of `Blocking[A]` with the same parameters."""

    def call(self: Blocking[A], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return finish(method(self._inner, *args, **kwargs))

    functools.update_wrapper(call, method)
    return call


def blocking_iterator(
    method: Callable[Concatenate[A, P], AsyncIterator[T]],
) -> Callable[Concatenate[Blocking[A], P], Iterator[T]]:
    """Turns an asynchronous generator of `A` into a generator of `Blocking[A]` with the same parameters."""

    def call(self: Blocking[A], /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        items = method(self._inner, *args, **kwargs)
        while True:
            try:
                item = finish(anext(items))
            except StopAsyncIteration:
                return
            yield item

    functools.update_wrapper(call, method)
    return call
