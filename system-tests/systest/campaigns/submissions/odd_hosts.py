"""Makes one host of three odd in each way in turn, while runs are submitted and a Flink deployment loses its JobManager."""
import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from systest.campaigns.submissions.clients import Clients, submit_words
from systest.campaigns.submissions.cluster import Machine, ZonedCluster, attempt, read_json, succeed
from systest.campaigns.submissions.rounds import Setting, is_ready
from systest.harness.checks import check, until
from systest.harness.flink import build_job, with_plugin
from systest.harness.paths import JOB_SOURCES, ROOT
from systest.harness.processes import Command, Settings, jvms, set_flags
from systest.harness.tally import Tally

MACHINES = [Machine(zone, (f"replica-{number}", f"dispatcher-{number}", f"jobmaster-{number}")) for number, zone in enumerate("abc", 1)]
REPLICA, DISPATCHER, NODE = MACHINES[0].processes
# Four of the nine processes are of the earlier release in a mixed cluster.
EARLIER = ["replica-2", "dispatcher-2", "jobmaster-2", "jobmaster-3"]
PLUGIN = "lib/metastore-flink-ha-*.jar"
OLD_PLUGIN = "0df8c45"
RUNS_PER_FAULT = 20
MIN_FINISHED = 0.95
FAILOVER_SECONDS = 60


class OddCluster:
    """The first machine is the odd one. Its node has the most slots, so it attracts every job."""

    def __init__(self, setting: Setting, flink: Path, earlier: Path | None) -> None:
        self.cluster = cluster = ZonedCluster(setting.binaries, setting.scratch, MACHINES)
        setting.stack.callback(cluster.turn_off)
        state = setting.scratch / "state"
        state.mkdir()
        self.homes = {name: setting.scratch / f"flink-{name}" for name in cluster.named("jobmaster")}
        for name, home in self.homes.items():
            with_plugin(flink, home)
            with open(home / "conf/config.yaml", "a") as config:
                config.writelines(f"\nenv.java.opts.{kind}: -XX:TieredStopAtLevel=1" for kind in ("jobmanager", "taskmanager"))
            cluster.settings[name] = {
                "engine.flink.home": str(home), "engine.flink.state-dir": str(state), "engine.flink.direct-start": False,
                "node.slots": 16 if name == NODE else 8,
            }
        cluster.programs = {name: earlier / "metastored" for name in EARLIER} if earlier else {}
        cluster.start()
        # A client tries the odd dispatcher first.
        dispatchers = ",".join(f"https://{cluster.addresses[name]}:8081" for name in cluster.named("dispatcher"))
        self.metactl: Command = [*cluster.admin_command, "--dispatcher", dispatchers]
        self.clients = Clients(cluster, self.metactl, gated=False)
        self.tally = Tally(cluster.admin_command, build_job(self.homes[NODE], cluster.shared, [JOB_SOURCES / "Tally.java"]), "tally")
        run = {"mode": "application", "memory": "1GiB", "config": {"jobmanager.memory.process.size": "900m"}}
        self.tally.ok(*self.tally.write("v1", run), "--wait")

    def restart(self, name: str, settings: Settings | None = None) -> None:
        host = self.cluster.hosts[name]
        host.command = [*host.command[:4], *set_flags(settings or {})]
        host.restart(signal.SIGTERM if name == REPLICA else signal.SIGUSR2)
        self.cluster.await_processes()

    @contextmanager
    def setting(self, name: str, settings: Settings) -> Iterator[None]:
        self.restart(name, settings)
        # The dispatcher that has been registered the longest deletes, and a dispatcher stays with its replica.
        role = name.split("-")[0]
        for other in self.cluster.named(role)[1:] if name != NODE else []:
            self.cluster.hosts[other].restart(signal.SIGTERM)
            self.cluster.await_processes()
        yield
        self.restart(name)

    def small_quota(self) -> AbstractContextManager[None]:
        """The store holds twice that quota."""
        for number in range(20):
            self.tally.ok("put", f"ballast/{number}", "x" * 100_000)
        return self.setting(REPLICA, {"quota": "1MiB"})

    def broken_java(self) -> AbstractContextManager[None]:
        return replaced(self.cluster.java(NODE), b"#!/bin/sh\necho 'Error: missing server JVM' >&2\nexit 4\n")

    @contextmanager
    def truncated_flink(self) -> Iterator[None]:
        jar = next(self.homes[NODE].glob("lib/flink-dist*.jar"))
        self.move_job_manager_away()
        with open(jar, "rb") as whole, replaced(jar, whole.read(1 << 20)):
            yield

    def old_plugin(self) -> AbstractContextManager[None]:
        """Compiles the plugin of 0.6.0, the newest one that a node rejects."""
        source, home = self.cluster.scratch / "old-plugin", self.cluster.scratch / "old-plugin/flink"
        shutil.copytree(self.homes[NODE] / "lib", home / "lib", copy_function=os.link)
        next(home.glob(PLUGIN)).unlink()
        succeed(["git", "-C", ROOT, "archive", "--output", source / "source.tar", OLD_PLUGIN, "integrations/flink-ha"])
        shutil.unpack_archive(source / "source.tar", source)
        succeed(["bash", source / "integrations/flink-ha/install.sh", home])
        return replaced(next(self.homes[NODE].glob(PLUGIN)), next(home.glob(PLUGIN)).read_bytes())

    @contextmanager
    def unreachable_nodes(self) -> Iterator[None]:
        routes = [self.cluster.addresses[name] for name in self.cluster.named("jobmaster")]
        self.cluster.hosts[DISPATCHER].shell("; ".join(f"ip route add blackhole {address}" for address in routes))
        yield
        self.cluster.hosts[DISPATCHER].shell("; ".join(f"ip route del blackhole {address}" for address in routes))
        until("the dispatcher is ready", lambda: is_ready(self.cluster, DISPATCHER))

    @contextmanager
    def stuck_process(self) -> Iterator[None]:
        """FIFOs over the files of the host's init block their readers, as a process on a dead network file system does."""
        host, fifo = self.cluster.hosts[NODE], self.cluster.scratch / "stuck"
        host.shell(f"mkfifo {fifo}; mount --bind {fifo} /proc/1/cmdline; mount --bind {fifo} /proc/1/environ")
        self.restart(NODE)
        yield
        host.shell(f"umount -l /proc/1/cmdline /proc/1/environ; : <> {fifo}")

    @contextmanager
    def namesake(self) -> Iterator[None]:
        """A second process with the node's name waits on the same host, while the node restarts."""
        host, work = self.cluster.hosts[NODE], self.cluster.scratch / "namesake"
        flags = set_flags({"work-dir": str(work), "listen.node": f"{host.address}:7001"})
        with open(self.cluster.scratch / "namesake.out", "wb") as log:
            second = subprocess.Popen([*host.inside(), *host.command[:4], *flags], stdout=log, stderr=log)
        until("the second process waits", lambda: b"cannot register" in Path(log.name).read_bytes())
        self.restart(NODE)
        yield
        check("the name has stayed with its work directory", b" registered " not in Path(log.name).read_bytes().replace(b"is registered", b""))
        subprocess.run(["pkill", "--parent", str(second.pid)], check=True)
        second.wait(60)

    def job_manager(self) -> tuple[str, str]:
        """Returns its job and its node."""
        job = self.tally.describe()["job"]
        return job, json.loads(self.tally.ok("-o", "json", "job", "describe", job))["history"]["attempts"][-1]["node"]

    def move_job_manager_away(self) -> None:
        """The restart makes the job forget that it has failed on the node, so that its next JobManager goes there."""
        self.restart(NODE)
        self.tally.ok("node", "drain", NODE)
        self.tally.ok("node", "uncordon", NODE)
        self.tally.checkpoints_again()

    def lose_job_manager(self) -> None:
        began, (job, node) = time.monotonic(), self.job_manager()
        os.kill(until("the JobManager runs", lambda: next(iter(jvms(job)), None)), signal.SIGKILL)
        time.sleep(2)
        with self.tally.described_on_failure():
            self.tally.checkpoints_again(FAILOVER_SECONDS - 2)
        self.tally.check_recoveries()
        print(f"ok: the JobManager of {node} runs again on {self.job_manager()[1]} after {time.monotonic() - began:.0f} s", flush=True)

    def verdict(self) -> str:
        return attempt([*self.metactl, "cluster", "status"]).stdout

    def check_named(self, host: str, cause: str) -> None:
        def names(command: str) -> bool:
            done = attempt([*self.metactl, *command.split()])
            return any(host in line and cause in line for line in (done.stdout + done.stderr).splitlines())

        for command in ["cluster status", "doctor", *([] if host == REPLICA else ["node list"])]:
            until(f"{command} names {host} with '{cause}'", lambda command=command: names(command), every=1)
        print(f"ok: {host} is named with '{cause}'", flush=True)

    def check_runs(self, first: int) -> None:
        """Checks that most runs from `first` on have finished, and that every earlier record is still there."""
        def ended() -> dict[str, str] | None:
            jobs = {job["trigger"]: job["state"] for job in read_json(self.metactl, "job", "list", "--limit", "0")}
            is_live = any(name.startswith("run-") and state not in ("FINISHED", "FAILED", "CANCELED") for name, state in jobs.items())
            return None if is_live else jobs

        states, submissions = until("every job has ended", ended, every=1), self.clients.submissions
        finished = sum(states.get(submission.name) == "FINISHED" for submission in submissions[first:])
        total = len(submissions) - first
        check(f"{finished} of {total} runs have finished", finished >= MIN_FINISHED * total, (submissions[first:], states))
        accepted = [submission.name for submission in submissions if submission.error is None]
        deleted = [name for name in accepted if name not in states]
        check(f"all {len(accepted)} jobs are still recorded", not deleted, deleted)
        replay = attempt([*self.metactl, *submit_words(self.cluster, accepted[-RUNS_PER_FAULT], waits=False)])
        twice = [name for name in accepted if len(set(self.cluster.started_jobs(name))) > 1]
        check("no trigger id has made two jobs", "is a replay" in replay.stderr and not twice, (replay, twice))


@contextmanager
def replaced(file: Path, content: bytes) -> Iterator[None]:
    """The file may be a hard link, and a JVM may have it open."""
    mode, kept = file.stat().st_mode, file.rename(file.parent.parent / f"{file.name}.kept")
    file.write_bytes(content)
    file.chmod(mode)
    yield
    kept.replace(file)


def run(is_mixed: bool, setting: Setting) -> None:
    if setting.flink is None or (is_mixed and setting.earlier is None):
        raise SystemExit("the round odd needs --flink, and odd-mixed also --earlier")
    odd = OddCluster(setting, setting.flink, setting.earlier if is_mixed else None)
    retention = {"run.retention": "3s", "run.token-retention": "3s", "run.history.max-bytes": "2", "icp.grace": "0"}
    # Each fault, with the process that is to be named and a part of the cause.
    faults: dict[str, tuple[Callable[[], AbstractContextManager[None]], tuple[str, str] | None]] = {
        "a broken Java": (odd.broken_java, (NODE, "missing server JVM")),
        "a truncated Flink": (odd.truncated_flink, (NODE, "cannot start Flink")),
        "an old plugin": (odd.old_plugin, (NODE, "install.sh")),
        "a small quota": (odd.small_quota, (REPLICA, "quota")),
        "short retentions": (lambda: odd.setting(DISPATCHER, retention), (DISPATCHER, "run.token-retention")),
        "a node's short retention": (lambda: odd.setting(NODE, {"job.retention": "2s"}), (NODE, "job.retention")),
        "a dispatcher that reaches no node": (odd.unreachable_nodes, (DISPATCHER, "reaches no node")),
        "a stuck process": (odd.stuck_process, None),
        "a second process with a node's name": (odd.namesake, None),
    }
    for name, (inject, named) in faults.items():
        print(f"fault: {name}", flush=True)
        with inject():
            first = len(odd.clients.submissions)
            with odd.clients.submitting():
                odd.clients.await_more(RUNS_PER_FAULT)
            odd.lose_job_manager()
            if named:
                odd.check_named(*named)
            odd.check_runs(first)
        until("the cluster is healthy again", lambda: odd.verdict().startswith("verdict: healthy"), every=1)
