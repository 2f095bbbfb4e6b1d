"""Runs Airflow's API server, scheduler and triggerer on loopback, and calls its REST API as a user would."""

import json
import os
import re
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress
from importlib.metadata import version
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import httpx
import psutil
import pytest
from support.cluster import LIMIT, run, unique, until
from support.servers import reserved_port

AIRFLOW = Path(sys.executable).with_name("airflow")
VERSION = tuple(int(part) for part in version("apache-airflow").split(".")[:2])
IS_2 = VERSION < (3, 0)
SERVER = "webserver" if IS_2 else "api-server"

needs_loops = pytest.mark.skipif(VERSION < (3, 4), reason="Airflow has loops from 3.4")


class Airflow:
    def __init__(self, home, variables):
        with reserved_port() as url:
            self.url = url
        self.home, self.processes = home, {}
        settings = {
            "CORE__DAGS_FOLDER": Path(__file__).with_name("dags.py"),
            "CORE__LOAD_EXAMPLES": False,
            "CORE__DAGS_ARE_PAUSED_AT_CREATION": False,
            "CORE__PARALLELISM": 4,
            "SCHEDULER__TRIGGER_TIMEOUT_CHECK_INTERVAL": 2,
            "TRIGGERER__TRIGGERER_HEALTH_CHECK_THRESHOLD": 20,
        }
        airflow_2 = {
            "CORE__EXECUTOR": "LocalExecutor",
            "CORE__TASK_SUCCESS_OVERTIME": 5,
            "API__AUTH_BACKENDS": "airflow.api.auth.backend.default",
            "WEBSERVER__WEB_SERVER_HOST": "127.0.0.1",
            "WEBSERVER__WEB_SERVER_PORT": urlsplit(url).port,
            "WEBSERVER__WORKERS": 1,
            "SCHEDULER__SCHEDULER_ZOMBIE_TASK_THRESHOLD": 30,
            "SCHEDULER__ZOMBIE_DETECTION_INTERVAL": 2,
            "SCHEDULER__JOB_HEARTBEAT_SEC": 2,
        }
        airflow_3 = {
            "CORE__SIMPLE_AUTH_MANAGER_ALL_ADMINS": True,
            "CORE__EXECUTION_API_SERVER_URL": f"{url}/execution/",
            "API__BASE_URL": url,
            "API__HOST": "127.0.0.1",
            "API__PORT": urlsplit(url).port,
            "API__WORKERS": 1,
            "SCHEDULER__TASK_INSTANCE_HEARTBEAT_TIMEOUT": 30,
            "SCHEDULER__TASK_INSTANCE_HEARTBEAT_TIMEOUT_DETECTION_INTERVAL": 2,
            "WORKERS__MIN_HEARTBEAT_INTERVAL": 2,
        }
        settings |= airflow_2 if IS_2 else airflow_3
        ambient = {name: value for name, value in os.environ.items() if not name.startswith("AIRFLOW")}
        own = {f"AIRFLOW__{name}": str(value) for name, value in settings.items()}
        self.environment = ambient | own | variables | {"AIRFLOW_HOME": str(home)}
        if IS_2:
            # With SQLite, Airflow 2 otherwise runs one task at a time, and blocks its scheduler meanwhile.
            self.environment["_AIRFLOW__SKIP_DATABASE_EXECUTOR_COMPATIBILITY_CHECK"] = "1"
            (home / "webserver_config.py").write_text('AUTH_ROLE_PUBLIC = "Admin"\n')
        self.http = httpx.Client(base_url=url, timeout=LIMIT, trust_env=False, headers={"Accept": "application/json"})

    def boot(self):
        # In the default journal mode, a reader blocks the writers of other processes.
        with closing(sqlite3.connect(self.home / "airflow.db")) as database:
            database.execute("PRAGMA journal_mode=WAL")
        self.command("db", "migrate")
        self.command("dags", "reserialize")
        self.start(SERVER)
        until(self._log_in)
        self.start("scheduler")
        self.start("triggerer")

    def close(self):
        for name in list(self.processes):
            self.kill(name)
        self.http.close()

    def command(self, *arguments):
        return run(AIRFLOW, *arguments, env=self.environment)

    def start(self, name):
        """Starts a component. A suffix after a colon tells several of a kind apart."""
        component = name.partition(":")[0]
        flags = [] if component == SERVER else ["--skip-serve-logs"]
        with (self.home / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [AIRFLOW, component, *flags], env=self.environment, stdout=log, stderr=log
            )

    def signal(self, name, number):
        """Sends a signal to a component and all of its descendants."""
        root = psutil.Process(self.processes[name].pid)
        for process in [root, *root.children(recursive=True)]:
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)

    def kill(self, name):
        self.signal(name, signal.SIGKILL)
        self.processes.pop(name).wait()

    def call(self, method, path, body=None):
        response = self.http.request(method, f"/api/v{1 if IS_2 else 2}{path}", json=body)
        assert response.is_success, f"{method} {path}: {response.status_code} {response.text}"
        return response.json() if response.content else None

    def trigger(self, dag, run_id=None):
        run_id = run_id or unique()
        self.call("POST", f"/dags/{dag}/dagRuns", {"dag_run_id": run_id} | ({} if IS_2 else {"logical_date": None}))
        return Task(self, dag, run_id)

    def _log_in(self):
        assert self.processes[SERVER].poll() is None, (self.home / f"{SERVER}.log").read_text()
        with suppress(httpx.TransportError):
            if IS_2:
                return self.http.get("/health").is_success
            self.http.headers["Authorization"] = f"Bearer {self.http.get('/auth/token').json()['access_token']}"
            return True
        return False


class Task:
    """The task of one DAG run."""

    def __init__(self, airflow, dag, run_id):
        self.airflow, self.dag, self.run_id = airflow, dag, run_id
        self.run_path = f"/dags/{dag}/dagRuns/{run_id}"
        self.path = f"{self.run_path}/taskInstances/job"

    def get(self, suffix=""):
        return self.airflow.call("GET", self.path + suffix)

    def await_state(self, state, try_number=1):
        until(lambda: (task := self.get()) and (task["state"], task["try_number"]) == (state, try_number))

    def await_dag_run(self, state):
        until(lambda: self.airflow.call("GET", self.run_path)["state"] == state)

    def await_worker_exit(self, try_number=1, count=1):
        """Waits for the scheduler to see a worker's exit. If the task is queued again before that, Airflow fails the try."""
        pattern = f"Received executor event.*{self.run_id}.* try_number={try_number},"
        until(lambda: len(re.findall(pattern, (self.airflow.home / "scheduler.log").read_text())) >= count)

    def log(self, try_number=1):
        """Returns the messages in a try's log files, those of its triggers included."""
        directory = self.airflow.home / f"logs/dag_id={self.dag}/run_id={self.run_id}/task_id=job"
        texts = [path.read_text() for path in sorted(directory.glob(f"attempt={try_number}.log*"))]
        lines = [line for text in texts for line in text.split("\n")[:-1]]
        return [line.partition(" - ")[2] if IS_2 else json.loads(line).get("event") for line in lines]

    def link(self):
        links = self.get("/links")
        return links.get("extra_links", links)["Metastore console"]

    def result(self):
        return self.get("/xcomEntries/return_value?stringify=false")["value"]

    def mark(self, state, suffix=""):
        self.airflow.call("PATCH", self.path + suffix, {"new_state": state} | ({"dry_run": False} if IS_2 else {}))

    def clear(self):
        if IS_2:
            # Its REST API does not clear a running task, unlike its UI and this command.
            date = self.get()["execution_date"]
            self.airflow.command("tasks", "clear", self.dag, "--start-date", date, "--end-date", date, "--yes")
            return
        body = {"dry_run": False, "only_failed": False, "dag_run_id": self.run_id, "task_ids": ["job"]}
        self.airflow.call("POST", f"/dags/{self.dag}/clearTaskInstances", body)

    def in_loop(self, iteration: int, task_id: str = "body.job") -> dict[str, Any]:
        """Returns a task instance of the DAG's loop, or an empty dict if it does not exist."""
        instances = self.airflow.call("GET", f"{self.run_path}/taskInstances")["task_instances"]
        return next((each for each in instances if (each["task_id"], each["region_index"]) == (task_id, iteration)), {})

    def mark_in_loop(self, iteration: int, state: str) -> None:
        body = {"new_state": state, "region_id": self.in_loop(iteration)["region_id"], "region_index": iteration}
        self.airflow.call("PATCH", f"{self.run_path}/taskInstances/body.job", body)

    def clear_in_loop(self, iteration: int, task_id: str = "body.job") -> None:
        ids = [self.in_loop(iteration, task_id)["id"]]
        body = {"dry_run": False, "only_failed": False, "dag_run_id": self.run_id, "task_instance_ids": ids}
        self.airflow.call("POST", f"/dags/{self.dag}/clearTaskInstances", body)

    def processes(self, pid=None):
        """Returns the worker and the task's process, which are descendants of our scheduler."""
        pid, scheduler = pid or self.get()["pid"], psutil.Process(self.airflow.processes["scheduler"].pid)
        (task,) = [process for process in scheduler.children(recursive=True) if process.pid == pid]
        return task.parent(), task
