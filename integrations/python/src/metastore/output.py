"""Reads the output of a job's attempts as lines."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import datetime
from typing import Literal

import httpx

from ._session import Deadline, Session, pauses
from .errors import UnavailableError

Stream = Literal["stdout", "stderr"]

_CHUNK_BYTES = 1 << 20
MAX_LINE_BYTES = 64 << 10


@dataclass(frozen=True)
class Line:
    """A line of output without its line break. The stream "notice" reports a new attempt, or output that is lost."""

    attempt: int
    stream: Stream | Literal["notice"]
    text: str


class StreamReader:
    """The position in one stream of one attempt."""

    def __init__(self, session: Session, job_id: str, attempt: int, stream: Stream, since: datetime | None = None) -> None:
        self._session, self._job_id, self._attempt = session, job_id, attempt
        self.stream = stream
        self._offset = 0
        # It replaces the offset until the stream has output from that time.
        self._since = since
        self._partial = b""

    async def read(self, retry_until: Deadline) -> AsyncIterator[Line]:
        """Yields the complete lines up to the stream's length at the first request.

        It repeats a request that no dispatcher or node serves, until `retry_until`.
        """
        size = None
        while size is None or self._offset < size:
            response = await self._request(retry_until)
            self._offset = int(response.headers.get("x-log-since-offset", self._offset))
            # A stream is shorter than the offset after a full disk has cost it an incomplete line.
            start = max(int(response.headers.get("x-log-offset", 0)), self._offset)
            size = int(response.headers.get("x-log-size", 0)) if size is None else size
            if self._offset < size:
                self._since = None
            if start > self._offset:
                for line in self.flush():
                    yield line
                is_tail = "x-log-tail-only" in response.headers
                reason = "the node cannot serve them" if is_tail else "the node dropped them"
                yield Line(self._attempt, "notice", f"{start - self._offset} bytes of {self.stream} are missing: {reason}")
            self._offset = start + len(response.content)
            for line in self._split(response.content):
                yield line
            if not response.content:
                return

    def flush(self) -> list[Line]:
        """Returns the last line, if it has no line break."""
        rest, self._partial = self._partial, b""
        return [self._line(rest)] if rest else []

    async def _request(self, retry_until: Deadline) -> httpx.Response:
        position: dict[str, object] = {"offset": self._offset} if self._since is None else {"since": self._since}
        segments, query = (self._job_id, str(self._attempt), self.stream), position | {"limit": _CHUNK_BYTES}
        waits = pauses(0.5)
        while True:
            try:
                return await self._session.request(
                    "GET", "/jobs/{jobid}/attempts/{attempt}/{stream}", *segments, query=query, retry=False
                )
            except UnavailableError:
                if not retry_until.left():
                    raise
            await self._session.io.sleep(next(waits))

    def _split(self, chunk: bytes) -> list[Line]:
        data, start, lines = self._partial + chunk, 0, []
        while True:
            end = data.find(b"\n", start, start + MAX_LINE_BYTES + 1)
            if end >= 0:
                lines.append(self._line(data[start:end].removesuffix(b"\r")))
                start = end + 1
            elif len(data) - start > MAX_LINE_BYTES:
                limit = start + MAX_LINE_BYTES
                # The cut must not come before a continuation byte of UTF-8.
                end = next((at for at in range(limit, limit - 4, -1) if data[at] & 0xC0 != 0x80), limit)
                lines.append(self._line(data[start:end]))
                start = end
            else:
                self._partial = data[start:]
                return lines

    def _line(self, data: bytes) -> Line:
        return Line(self._attempt, self.stream, data.decode(errors="replace"))
