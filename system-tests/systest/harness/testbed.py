"""Starts a cluster for Flink jobs, with its storage and its Flink, and injects faults into it."""
import json
import os
import shutil
import signal
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path

from systest.harness.checks import check_quietly, until
from systest.harness.cluster import Cluster
from systest.harness.deployment import Deployment
from systest.harness.flink import compile_java, with_plugin, write_jar
from systest.harness.paths import JOB_SOURCES
from systest.harness.processes import Command, jvms
from systest.harness.services import Minio
from systest.harness.session import SessionCluster

VICTIMS = ["jobmanager", "taskmanager", "node", "dispatcher"]
PROCESSES = {"dispatcher": "dispatcher-1", "node": "jobmaster-1", "replica": "replica-1"}
# The default lease outlasts the pauses of a busy machine.
NODE_SETTINGS = {"node.slots": "8", "node.lease": "15s", "node.keep-alive": "3s", "node.lease.margin": "3s"}
# The flags of `run submit` for a small application.
APPLICATION = ["--mode", "application", "--memory", "1GiB", "-Djobmanager.memory.process.size=900m"]


class Testbed:
    """By default a replica, a dispatcher and a node. A node runs applications, or submits to a session cluster without high availability.

    `mode` is application or session, and `storage` is file or s3. `home` is a copy of the installation `original`, with the plugin.
    """

    def __init__(self, stack: ExitStack, original: Path, program: Path, scratch: Path, mode: str = "application", storage: str = "file",
                 more_flink: dict[str, str] | None = None, more_node: dict[str, str] | None = None, nodes: int = 1, *,
                 replicas: int = 1, dispatchers: int = 1) -> None:
        # An S3 client that lacked its keys must not ask a cloud's metadata service for some.
        os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
        shutil.rmtree(scratch, ignore_errors=True)
        self.scratch, self.home = scratch, scratch / "flink"
        with_plugin(original, self.home)
        self.state = scratch / "state"
        self.state.mkdir()
        self.state_url = self.state.as_uri()
        self.session: SessionCluster | None = None
        settings = self.set_up_flink(stack, mode, storage, more_flink or {}) | NODE_SETTINGS | (more_node or {})
        self.cluster = Cluster(stack, program, scratch, settings, replicas=replicas, dispatchers=dispatchers, nodes=nodes,
                               session=self.session)

    def set_up_flink(self, stack: ExitStack, mode: str, storage: str, more: dict[str, str]) -> dict[str, str]:
        """Starts the storage and any session cluster, and returns the node's settings for them."""
        flink_settings = {"heartbeat.interval": "1000"} | more
        if storage == "s3":
            minio = Minio(stack, self.scratch)
            self.state, self.state_url = minio.objects, f"s3://{minio.BUCKET}"
            flink_settings |= minio.install(self.home)
        if mode == "session":
            flink_settings["execution.checkpointing.dir"] = f"{self.state_url}/checkpoints"
            flink_settings["execution.checkpointing.savepoint-dir"] = f"{self.state_url}/savepoints"
            self.session = SessionCluster(stack, self.home, self.scratch, more=flink_settings)
            return {"engine.flink.forgotten-after": "2s"}
        with open(self.home / "conf/config.yaml", "a") as config:
            config.writelines(f"\n{key}: {value}" for key, value in flink_settings.items())
        return {"engine.flink.home": str(self.home), "engine.flink.state-dir": self.state_url}

    def kill(self, victim: str, deployment: Deployment) -> None:
        """Sends SIGKILL to one of `VICTIMS`, and starts it again unless that is Metastore's task."""
        if victim in PROCESSES:
            self.cluster.start(self.cluster.kill(PROCESSES[victim]))
        elif self.session:
            # Without high availability, a TaskManager would keep its tasks until its heartbeats time out.
            names = ["taskmanager", "jobmanager"] if victim == "jobmanager" else ["taskmanager"]
            for name in names:
                self.session.kill(name)
            for name in reversed(names):
                self.session.start(name)
        else:
            jobmanager, taskmanager, *_ = self.jobs(deployment)
            job = jobmanager if victim == "jobmanager" else taskmanager
            os.kill(until(f"the {victim} runs", lambda: next(iter(jvms(job)), None)), signal.SIGKILL)

    def jobs(self, deployment: Deployment) -> list[str]:
        """Returns the jobs of an application's JobManager and TaskManagers."""
        job = deployment.describe()["job"]
        described = json.loads(deployment.ok("-o", "json", "job", "describe", job))
        return [job, *(manager["job"] for manager in described["taskManagers"])]

    def back_up(self, deployment: Deployment) -> None:
        deployment.ok("backup", "save", self.scratch / "backups")

    def restore(self, deployment: Deployment) -> None:
        """Kills all of Metastore, replaces the store by the backup, and resumes its unfinished jobs."""
        jobs = [] if self.session else self.jobs(deployment)
        for name in PROCESSES.values():
            self.cluster.kill(name)
        until("the application has ended with its node", lambda: not any(map(jvms, jobs)))
        replica, work = self.cluster.dir / PROCESSES["replica"], self.cluster.dir / PROCESSES["node"] / "work"
        replica.rename(self.scratch / "lost-store")
        restore: Command = ["backup", "restore", self.scratch / "backups", "--config", replica.with_suffix(".toml"), "--work-dir", work]
        # The guards of the node's jobs lock its directory until they have exited.
        code, output = until("the node's directory is free", lambda: "is in use" not in (done := deployment.ctl(*restore))[1] and done)
        check_quietly("the backup is restored", code == 0, output)
        self.cluster.start(PROCESSES["replica"])
        deployment.ok("cluster", "unfreeze", "--resume", "--keep-tokens", "--keep-rights")
        for role in ("dispatcher", "node"):
            self.cluster.start(PROCESSES[role])

    def checkpoint_sizes(self, deployment: Deployment) -> dict[str, int]:
        """Returns the bytes on disk of each of an application's jobs that has checkpoint files."""
        root = self.state / "deployments" / deployment.name / "checkpoints"
        sizes: Counter[str] = Counter()
        for directory, _, names in os.walk(root):
            for file in (Path(directory, name) for name in names):
                # The live job deletes files meanwhile.
                with suppress(FileNotFoundError):
                    sizes[file.relative_to(root).parts[0]] += file.stat().st_size
        return sizes

    def newest_snapshot(self) -> str:
        """Returns the URL of the checkpoint or savepoint that was written last, as an operator would look it up."""
        found = list(self.state.rglob("_metadata"))
        check_quietly("the storage has a checkpoint or savepoint", found, self.state)
        newest = max(found, key=lambda metadata: metadata.stat().st_mtime)
        return f"{self.state_url}/{newest.parent.relative_to(self.state)}"


class SqlTestbed(Testbed):
    """Runs SQL scripts, with the connectors and functions of jobs/sql in `jar`. In the mode session, it runs applications too."""

    def __init__(self, stack: ExitStack, original: Path, program: Path, scratch: Path, mode: str = "application",
                 more_node: dict[str, str] | None = None) -> None:
        super().__init__(stack, original, program, scratch, mode, more_node=more_node)
        classes = scratch / "classes"
        factories = classes / "META-INF/services/org.apache.flink.table.factories.Factory"
        factories.parent.mkdir(parents=True)
        factories.write_text("Diary\nFolder\nLogin\n")
        compile_java(self.home, classes, JOB_SOURCES.glob("sql/*.java"))
        self.data = self.cluster.shared
        self.jar = write_jar(self.data / "connectors.jar", classes)
        self.client = Deployment(self.cluster.admin_command, scratch / "job.sql", "job")
        self.client.timeout = 400

    def set_up_flink(self, stack: ExitStack, mode: str, storage: str, more: dict[str, str]) -> dict[str, str]:
        """Keeps Flink's own settings, and names the state directory by its path and not by a URL."""
        (self.home / "log").mkdir()
        self.state.chmod(0o777)
        if mode == "session":
            self.session = SessionCluster(stack, self.home, self.scratch)
        return {"engine.flink.home": str(self.home), "engine.flink.state-dir": str(self.state)}

    def job_of(self, run: str) -> str:
        return str(json.loads(self.client.ok("-o", "json", "run", "describe", run))["job"])
