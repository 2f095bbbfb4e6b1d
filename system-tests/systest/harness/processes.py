"""Starts and finds processes on this host."""
import os
import socket
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path

Command = list[str | Path]
Settings = Mapping[str, object]


def set_flags(settings: Settings) -> list[str]:
    return [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def run_quietly(*command: object) -> None:
    subprocess.run([str(word) for word in command], check=True, stdout=subprocess.DEVNULL)


def launch(stack: ExitStack, command: list[str], log: Path, variables: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
    """Starts a process that is killed when `stack` closes."""
    with open(log, "ab") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, env=os.environ | (variables or {}))
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


def jvms(job: str) -> list[int]:
    """The JVMs of a job's attempts, in their order. So a standby JobManager is the last."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_of_job = f"\0JOB_ID={job}\0".encode() in (variables := b"\0" + (process / "environ").read_bytes())
            if is_of_job and b"org.apache.flink." in (line := (process / "cmdline").read_bytes()) and b"BashJavaUtils" not in line:
                found.append((int(variables.split(b"\0JOB_ATTEMPT=")[1].split(b"\0")[0]), int(process.name)))
    return [process for _, process in sorted(found)]


def ancestors(process: int) -> list[int]:
    """The processes from the parent of a JVM up to its node."""
    parent = int(Path(f"/proc/{process}/stat").read_text().rsplit(")", 1)[1].split()[1])
    is_node = Path(f"/proc/{parent}/cmdline").read_text().split("\0")[1] == "jobmaster"
    return [parent] if is_node else [parent, *ancestors(parent)]


def send(number: int, processes: list[int]) -> None:
    for process in processes:
        with suppress(ProcessLookupError):
            os.kill(process, number)
