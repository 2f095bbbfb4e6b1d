"""Asserts and awaits conditions. A failure raises SystemExit, so that the campaign ends with its message."""
import time
from collections.abc import Callable
from typing import Literal

# The default timeout, in seconds.
WITHIN = 90


def until[T](what: str, probe: Callable[..., T | Literal[False] | None], within: float = WITHIN, every: float = 0.2) -> T:
    """Polls `probe`, and returns its first truthy result. The times are in seconds."""
    deadline = time.monotonic() + within
    while not (result := probe()):
        if time.monotonic() > deadline:
            raise SystemExit(f"FAILED: not within {within} s: {what}")
        time.sleep(every)
    return result


def check_quietly(what: str, holds: object, evidence: object) -> None:
    if not holds:
        raise SystemExit(f"FAILED: {what}: {evidence}")


def check(what: str, holds: object, evidence: object = "") -> None:
    check_quietly(what, holds, evidence)
    print(f"ok: {what}", flush=True)


def skip(what: str, reason: str) -> None:
    print(f"skipped: {what}: {reason}", flush=True)
