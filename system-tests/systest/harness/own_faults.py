"""Finds in the logs of Metastore's processes the faults that a campaign's own checks can miss.

Those are requests that one of our processes was denied, and failures of a reconciler.
Tests in other languages run this file as a command: `own_faults.py DIRECTORY [INJECTED]...`.
"""
import re
import sys
from collections.abc import Iterable
from pathlib import Path

DENIAL = re.compile(r'request denied .*\brole="(dispatcher|node|replica|flink)"')
FAILURE = re.compile(r"reconciler (round failed|failed on a record)")
# Every campaign causes these, because it starts and stops the replicas together with their clients.
NO_STORE = re.compile(r"the store is unavailable|no response from the store")


def own_faults(log: str, injected: Iterable[str] = ()) -> list[str]:
    """Returns the lines of `log` that show a fault, unless they match one of the regular expressions `injected`."""
    expected = [re.compile(pattern) for pattern in injected]
    faults = [line for line in log.splitlines() if DENIAL.search(line) or (FAILURE.search(line) and not NO_STORE.search(line))]
    return [line for line in faults if not any(pattern.search(line) for pattern in expected)]


def check_logs(logs: Iterable[Path], injected: Iterable[str] = ()) -> None:
    """Fails if a log shows a fault that the campaign did not inject, or if there is no log."""
    patterns = list(injected)
    texts = {log: log.read_text(errors="replace") for log in logs}
    if not any(texts.values()):
        raise SystemExit("FAILED: the cluster has written no log")
    faults = [f"{log}: {line}" for log, text in texts.items() for line in own_faults(text, patterns)]
    if faults:
        raise SystemExit("\n".join([f"FAILED: {len(faults)} denied requests or failures of reconcilers", *faults[:10]]))


if __name__ == "__main__":
    check_logs(Path(sys.argv[1]).glob("*.log"), sys.argv[2:])
