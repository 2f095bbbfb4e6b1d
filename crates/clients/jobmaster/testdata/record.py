#!/usr/bin/env python3
"""Records what a release's node and job guards leave for the next version. README.md describes the result.

    record.py SOURCE BINARIES FLINK OUT

SOURCE is a checkout of the release, BINARIES has its metastored and metactl, and FLINK is an installation of Flink.
It needs root and a JDK, and starts a secured cluster on loopback.
"""
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")
WITHIN = 300
# The files of the work directory whose content the next version reads. Those in launch/ may hold credentials.
CONTENT = re.compile(
    r"id|boots|flink-local/\w+/dirs\.json|jobs/\w+/\d+/(spec\.json|exit\.json|lock|external-dirs\.json|cwd/script-status|cwd/graph-report)"
)
# The variables that show a guard's release. The others may hold secrets, or paths of the recording machine.
RELEASE_VARIABLE = re.compile(rb"(JOB_GUARD_RELEASE|_RJEM_MALLOC_CONF)=")
OUTPUT = re.compile(r"jobs/\w+/\d+/(times\.stdout|stdout(\.\d+)?)")


def until(what: str, holds: Callable[[], T]) -> T:
    end = time.monotonic() + WITHIN
    while not (found := holds()):
        if time.monotonic() > end:
            raise SystemExit(f"not within {WITHIN} s: {what}")
        time.sleep(0.5)
    return found


def write(path: Path, data: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)


class Recording:
    def __init__(self, source: Path, binaries: Path, place: Path, out: Path) -> None:
        self.source, self.binaries, self.place, self.out = source, binaries, place, out
        self.cluster = place / "cluster"
        self.work = self.cluster / "jobmaster-1/work"
        # The job of each name that README.md lists.
        self.jobs: dict[str, str] = {}

    def run(self, *command: object, stdin: str = "") -> str:
        variables = {"PATH": "/usr/sbin:/usr/bin:/bin", "HOME": str(self.place), "METASTORE_BIN": str(self.binaries)}
        words = [str(word) for word in command]
        return subprocess.run(words, input=stdin, stdout=subprocess.PIPE, text=True, env=variables, timeout=WITHIN, check=True).stdout

    def ctl(self, *words: object, stdin: str = "") -> str:
        return self.run(self.binaries / "metactl", "--context", self.cluster / "secure/users/admin/context.toml", *words, stdin=stdin)

    def describe(self, kind: str, name: str) -> Any:
        return json.loads(self.ctl("-o", "json", kind, "describe", name))

    def attempt(self, name: str) -> Path:
        return self.work / "jobs" / self.jobs[name] / "1"

    def start_cluster(self, flink: Path) -> None:
        home, state = self.place / "flink", self.place / "state"
        for part in ("bin", "conf", "lib"):
            shutil.copytree(flink / part, home / part)
        self.run(self.source / "integrations/flink-ha/install.sh", home)
        self.run("install", "-d", "-m", "777", state)
        settings = {"engine.flink.home": home, "engine.flink.state-dir": state, "job.output.max-bytes": "4KiB", "node.slots": 8}
        flags = [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]
        sizes = ("--replicas", 1, "--dispatchers", 1, "--jobmasters", 1)
        self.run(self.source / "deploy/local-cluster.sh", "start", *sizes, "--dir", self.cluster, "--secure", *flags)

    def start_jobs(self) -> None:
        hello, script = self.source / "examples/hello.jar", self.source / "examples/count.sql"
        deployment = {"name": "count", "run": {"mode": "application", "jar": str(script), "memory": "1GiB"}}
        write(self.place / "count.yaml", json.dumps(deployment).encode())
        self.ctl("deployment", "apply", "-f", self.place / "count.yaml")
        self.ctl("secret", "put", "password", stdin="sesame")
        for name, words in {
            "leased": ("--secret-env", "PASSWORD=password", "--memory", "256MiB", "-D", "engine.process.created=signal", hello, 3600),
            "kept": ("-D", "on-lost-store=keep", hello, 3600),
            "exited": (hello, 500, 5, 3),
            "cancelled": (hello, 3600),
        }.items():
            self.ctl("run", "submit", "--trigger-id", name, *words)
            self.jobs[name] = until(f"{name} has a job", lambda name=name: self.describe("run", name).get("job"))
            until(f"{name} has started", (self.attempt(name) / "stdout").exists)
        self.ctl("job", "cancel", self.jobs["cancelled"])
        self.jobs["jobmanager"] = until("the deployment has a job", lambda: self.describe("deployment", "count")["job"])
        self.jobs["taskmanager"] = self.describe("job", self.jobs["jobmanager"])["taskManagers"][0]["job"]
        awaited = {"exited": "exit.json", "cancelled": "exit.json", "jobmanager": "cwd/script-status", "taskmanager": "tmp/metastore-metrics.json"}
        for name, file in awaited.items():
            until(f"{name} has {file}", (self.attempt(name) / file).exists)
        until("a checkpoint exists", lambda: any((self.place / "state").rglob("_metadata")))

    def run_guards(self) -> None:
        """Runs guards without a node, for the ends of an attempt that a healthy node does not cause."""
        template = json.loads((self.attempt("exited") / "spec.json").read_text()) | {"env": {}, "program": "/bin/sleep", "args": ["60"]}
        hungry = {"program": "/usr/bin/tail", "args": ["/dev/zero"], "limits": template["limits"] | {"memory_bytes": 32 << 20}}
        never = 2**64 - 1
        for number, (name, changes, deadline) in enumerate([
            ("not-started", {"program": "/absent"}, never), ("deadline", {}, 1), ("parent-gone", {}, never), ("out-of-memory", hungry, never),
        ]):
            self.jobs[name] = f"{number + 1:032x}"
            attempt = self.attempt(name)
            write(attempt / "spec.json", json.dumps(template | changes | {"job": self.jobs[name], "current_dir": str(attempt)}).encode())
            with subprocess.Popen([self.binaries / "metastored", "guard", attempt, str(deadline)], stdin=subprocess.PIPE) as guard:
                if name == "parent-gone" and guard.stdin:
                    guard.stdin.close()
                guard.wait(WITHIN)

    def copy_work_dir(self) -> None:
        paths = sorted(str(path.relative_to(self.work)) for path in self.work.rglob("*") if path != self.work / "origin")
        # Flink's own files, and the store of packages, are no part of the handover.
        own = re.compile(r"[^/]+|(guards|resolver|logs)/[^/]+|flink-local/\w+(/[^/]+)?|jobs/\w+(/\d+(/[^/]+|/(launch|signal|cwd)/[^/]+|/tmp/metastore-.*json)?)?")
        lines = []
        for name in filter(own.fullmatch, paths):
            path = self.work / name
            lines.append(f"{name} -> {os.readlink(path)}" if path.is_symlink() else name + "/" * path.is_dir())
            if CONTENT.fullmatch(name) or (OUTPUT.fullmatch(name) and path.parent == self.attempt("exited")):
                write(self.out / "work" / name, path.read_bytes())
        write(self.out / "paths.txt", "".join(f"{line}\n" for line in lines).encode())
        write(self.out / "recording.json", json.dumps({"work_dir": str(self.work), "jobs": self.jobs}, indent=2).encode() + b"\n")
        for name in ("leased", "kept", "jobmanager", "taskmanager"):
            write(self.out / f"handover/{name}", Path(f"/proc/{self.guard(name)}/fd/1").read_bytes())
            variables = Path(f"/proc/{self.guard(name)}/environ").read_bytes().split(b"\0")
            write(self.out / f"environment/{name}", b"".join(entry + b"\n" for entry in variables if RELEASE_VARIABLE.match(entry)))

    def guard(self, name: str) -> int:
        return int((self.attempt(name) / "lock").read_text())

    def read_orders(self) -> None:
        """Reads a control pipe in place of its guard, while the job is cancelled."""
        guard, orders = self.guard("leased"), b""
        os.kill(guard, signal.SIGSTOP)
        pipe = os.open(self.work / f"guards/{self.jobs['leased']}-1", os.O_RDWR)
        signal.alarm(WITHIN)
        try:
            orders += os.read(pipe, 4096)
            self.ctl("job", "cancel", self.jobs["leased"])
            while b"K" not in orders:
                orders += os.read(pipe, 4096)
        finally:
            signal.alarm(0)
            # The kernel kills a stopped guard at its deadline.
            with suppress(ProcessLookupError):
                os.kill(guard, signal.SIGCONT)
            os.write(pipe, orders)
            os.close(pipe)
        write(self.out / "orders.txt", orders)

    def call(self, name: str, caller: str, route: str, request: object = None) -> Any:
        """Calls the node as the dispatcher, or the reverse. Records the response, and the request that was accepted."""
        callee, key = ("jobmaster-1", "node") if caller == "dispatcher-1" else ("dispatcher-1", "rest")
        address = re.findall(rf'listen\.{key} = "(.*)"', (self.cluster / f"{callee}.toml").read_text())[0]
        files = self.cluster / "secure/processes" / caller
        tls = ssl.create_default_context(cafile=files / "ca.crt")
        tls.load_cert_chain(files / "tls.crt", files / "tls.key")
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
        (method, path), body = route.split(), None if request is None else json.dumps(request).encode()
        sent = urllib.request.Request(f"https://{address}{path}", body, {"Content-Type": "application/json"}, method=method)
        with opener.open(sent, timeout=WITHIN) as response:
            received = response.read()
        if body:
            write(self.out / f"messages/{name}-request.json", body)
        write(self.out / f"messages/{name}-response.json", received)
        return json.loads(received)

    def exchange_messages(self) -> None:
        handover = (self.out / "handover/leased").read_bytes()
        permit, job = json.loads(handover[:4096]), json.loads(handover[4096:])["job"]
        self.call("promises", "jobmaster-1", "POST /promises", {"leases": [permit["grants"][0]["fence"]["lease"]]})
        until("the node has a sample", lambda: self.call("samples", "dispatcher-1", "GET /samples?after=0")["samples"])
        listing = self.call("state-list", "dispatcher-1", "POST /state/list")
        deletion = {"directory": listing["directory"], "paths": ["deployments/absent"], "only_metadata": True}
        self.call("state-delete", "dispatcher-1", "POST /state/delete", deletion)
        package = job["spec"]["program"]
        self.call("verify", "dispatcher-1", f"POST /packages/{package['unit']['name']}/{package['unit']['version']}/verify?op={package['op']}")


def main() -> None:
    if len(sys.argv) != 5:
        raise SystemExit(__doc__)
    source, binaries, flink, out = (Path(word).resolve() for word in sys.argv[1:])
    out.mkdir()
    signal.signal(signal.SIGALRM, lambda *_: sys.exit("the node has sent no order to kill"))
    with tempfile.TemporaryDirectory(prefix="recording-", dir="/tmp") as place:
        os.chmod(place, 0o755)
        recording = Recording(source, binaries, Path(place), out)
        try:
            recording.start_cluster(flink)
            recording.start_jobs()
            recording.run_guards()
            recording.copy_work_dir()
            recording.exchange_messages()
            recording.read_orders()
        finally:
            recording.run(source / "deploy/local-cluster.sh", "stop", "--dir", recording.cluster)


if __name__ == "__main__":
    main()
