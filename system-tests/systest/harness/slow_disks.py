"""Slows the disks of a cluster's processes with system-tests/slow-disk.c."""
import os
from contextlib import ExitStack
from pathlib import Path

from systest.harness.paths import ROOT
from systest.harness.processes import run_quietly


class SlowDisks:
    """Preloads the library into every process that is started from now on. Its disk is fast until a method slows it.

    The methods take effect until `stack` closes.
    """

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        library = directory / "slow-disk.so"
        self._sync_ms, self._write_rate = directory / "sync-ms", directory / "write-rate"
        run_quietly("cc", "-shared", "-fPIC", "-O2", "-o", library, ROOT / "system-tests/slow-disk.c")
        os.environ.update(LD_PRELOAD=str(library), SLOW_SYNC_FILE=str(self._sync_ms), SLOW_WRITE_FILE=str(self._write_rate))

    def delay_syncs(self, stack: ExitStack, milliseconds: int) -> None:
        self._sync_ms.write_text(str(milliseconds))
        stack.callback(self._sync_ms.unlink)

    def limit_writes(self, stack: ExitStack, bytes_per_second: int) -> None:
        self._write_rate.write_text(str(bytes_per_second))
        stack.callback(self._write_rate.unlink)
