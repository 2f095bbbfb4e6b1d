"""Tests the provider in a real Airflow, against a secured cluster. `check.sh --airflow` runs it."""

import json
import os
import signal
import time
from dataclasses import dataclass
from pathlib import Path

import pytest
from installation import IS_2, VERSION, Airflow, Task, needs_loops
from support.cluster import run, started, until
from support.servers import serving

from metastore import Client
from metastore.models.runs import RunRow

both_modes = pytest.mark.parametrize("mode", ["worker", "deferred"])
WAITING = {"worker": "running", "deferred": "deferred"}


@dataclass
class World:
    airflow: Airflow
    client: Client
    token: str
    exit_codes: dict
    dispatcher_pids: list

    def runs(self, task):
        """Returns a task's runs, oldest first."""
        return list(self.client.runs.list(labels={"airflow.run": task.run_id, "team": "data"}))[::-1]

    def states(self, task):
        return [row.state for row in self.runs(task)]

    def await_job(self, task, number=1, try_number=1):
        """Returns a task's run once a try follows its output."""
        row = until(lambda: self.runs(task)[number - 1 : number])[0]
        until(lambda: f"[stdout] gate is closed for {row.job_id}" in task.log(try_number))
        task.await_state(WAITING[task.dag], try_number)
        if task.dag == "deferred":
            task.await_worker_exit(try_number)
        return row

    def await_iteration(self, task: Task, iteration: int, number: int) -> RunRow:
        """Returns a loop's run once a try follows its output."""
        row = until(lambda: self.runs(task)[number - 1 : number])[0]
        assert row.labels["iteration"] == str(iteration)
        logs = self.airflow.home / f"logs/dag_id={task.dag}/run_id={task.run_id}"
        until(lambda: any(f"gate is closed for {row.job_id}" in path.read_text() for path in logs.rglob("*.log")))
        return row

    def end(self, row, exit_code=0):
        self.exit_codes[row.job_id] = str(exit_code)

    def finish(self, task: Task, count: int) -> list[RunRow]:
        """Ends each job of a DAG run, which must then succeed with exactly `count` runs."""
        for number in range(count):
            self.end(until(lambda number=number: self.runs(task)[number : number + 1])[0])
        task.await_dag_run("success")
        assert self.states(task) == ["FINISHED"] * count
        return self.runs(task)


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    home, exit_codes = tmp_path_factory.mktemp("airflow"), {}
    run("javac", "-d", home, Path(__file__).with_name("Gate.java"))
    run("jar", "cfe", "gate.jar", "Gate", "Gate.class", cwd=home)
    with (
        serving(lambda request: (200, {}, exit_codes.get(request.path[1:], "").encode())) as (gate, _),
        started(tmp_path_factory.mktemp("cluster")) as cluster,
    ):
        token = cluster.metactl("token", "create", "airflow", "--role", "submitter").strip()
        extra = json.dumps({"ca": Path(cluster.facts["ca"]).read_text()})
        connection = {"conn_type": "metastore", "host": cluster.facts["dispatchers"], "password": token, "extra": extra}
        variables = {"GATE_JAR": str(home / "gate.jar"), "GATE_URL": gate, "AIRFLOW__CORE__TEST_CONNECTION": "Enabled"}
        airflow = Airflow(home, variables)
        try:
            airflow.boot()
            airflow.call("POST", "/connections", connection | {"connection_id": "metastore"})
            with Client(cluster.dispatchers, ca_file=cluster.facts["ca"], token=token) as client:
                pids = [pid for name, pid in cluster.pids.items() if name.startswith("dispatcher")]
                yield World(airflow, client, token, exit_codes, pids)
        finally:
            airflow.close()


def test_airflow_finds_the_connection_type_and_tests_a_connection(world):
    if IS_2:
        assert "Dispatchers" in world.airflow.http.get("/connection/add").text
    else:
        forms = world.airflow.http.get("/ui/connections/hook_meta").json()
        (form,) = [each for each in forms if each["hook_name"] == "Metastore"]
        # Airflow 3.0 and 3.1 have the labels of forms only with their FAB provider.
        assert VERSION < (3, 2) or form["standard_fields"]["host"]["title"] == "Dispatchers"
    stored = world.airflow.call("GET", "/connections/metastore")

    def check(**changes):
        body = {key: stored[key] for key in ("conn_type", "host", "extra")} | {"connection_id": "new"} | changes
        if VERSION >= (3, 4):
            # This version requires every field.
            body = dict.fromkeys(("login", "password", "port", "schema")) | body
        return world.airflow.call("POST", "/connections/test", body)

    assert check(password=world.token)["status"]
    assert not check(password="wrong")["status"]
    assert "cafile" in check(extra='{"cafile": "ca.crt"}')["message"]
    assert "no dispatchers" in check(host="")["message"]


@both_modes
def test_a_task_shows_the_output_links_to_the_console_and_returns_the_ids(world, mode):
    task = world.airflow.trigger(mode)
    row = world.await_job(task)
    link = task.link()
    assert link == world.client.runs.console_url(row.trigger_id)
    world.end(row)
    task.await_state("success")
    task.await_dag_run("success")
    assert task.result() == {"trigger_id": row.trigger_id, "job_id": row.job_id}
    assert task.link() == link
    shown = json.dumps(task.get("/logs/1"))
    assert f"[stdout] gate is open for {row.job_id}" in shown
    assert "[stderr] 100%s on stderr" in shown
    assert world.token not in shown
    assert "HTTP Request" not in shown


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM], ids=["killed", "shut-down"])
def test_a_retry_attaches_to_the_run_of_a_lost_worker(world, number):
    task = world.airflow.trigger("worker")
    row = world.await_job(task)
    worker, process = task.processes()
    # A worker that is shut down passes the signal on. In Airflow 3 other than 3.3, it is left to the service manager.
    receiver = worker if IS_2 or VERSION == (3, 3) else process
    for each in [worker, process] if number == signal.SIGKILL else [receiver]:
        each.send_signal(number)
    assert world.await_job(task, try_number=2).job_id == row.job_id
    world.end(row)
    task.await_state("success", 2)
    assert [(each.state, each.attempts) for each in world.runs(task)] == [("FINISHED", 1)]


def test_a_job_that_finishes_while_its_worker_is_dead_is_not_repeated(world):
    task = world.airflow.trigger("worker")
    row = world.await_job(task)
    for process in task.processes():
        process.kill()
    world.end(row)
    task.await_state("success", 2)
    assert world.states(task) == ["FINISHED"]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM, signal.SIGSTOP], ids=["killed", "shut-down", "frozen"])
def test_another_triggerer_continues_with_the_run(world, number):
    airflow, task = world.airflow, world.airflow.trigger("deferred")
    row = world.await_job(task)
    old = airflow.processes["triggerer:old"] = airflow.processes.pop("triggerer")
    if number == signal.SIGTERM:
        old.terminate()
    else:
        airflow.signal("triggerer:old", number)
    airflow.start("triggerer")
    until(lambda: task.log().count(f"[stdout] gate is closed for {row.job_id}") == 2)
    if number == signal.SIGSTOP:
        # The old triggerer finds that it has lost the trigger. Before Airflow 3.4, it calls on_kill.
        airflow.signal("triggerer:old", signal.SIGCONT)
        if VERSION < (3, 4):
            until(lambda: "Leaving the run to the next try or triggerer" in task.log())
        else:
            until(lambda: "Trigger reassigned to another triggerer, dropping it without on_kill" in task.log())
    airflow.kill("triggerer:old")
    world.end(row)
    task.await_state("success")
    assert world.states(task) == ["FINISHED"]


@both_modes
def test_a_retry_after_a_failed_run_starts_a_new_one(world, mode):
    task = world.airflow.trigger(mode)
    world.end(world.await_job(task), 3)
    second = world.await_job(task, number=2, try_number=2)
    assert "MAIN_FAILED: exit code 3" in json.dumps(task.get("/logs/1"))
    world.client.runs.cancel(second.trigger_id)
    world.end(world.await_job(task, number=3, try_number=3))
    task.await_state("success", 3)
    assert world.states(task) == ["FAILED", "CANCELED", "FINISHED"]


@both_modes
def test_clearing_starts_a_new_run_after_the_old_one_has_ended(world, mode):
    task = world.airflow.trigger(mode)
    world.await_job(task)
    task.clear()
    if VERSION == (3, 0) and mode == "worker":
        # This version leaves a running task in the state `restarting` until it is cleared again.
        task.await_worker_exit()
        task.clear()
    world.end(world.await_job(task, number=2, try_number=2))
    task.await_dag_run("success")
    task.clear()
    world.end(world.await_job(task, number=3, try_number=3))
    task.await_state("success", 3)
    first, second, _ = world.runs(task)
    assert first.ended_at <= second.accepted_at
    assert world.states(task) == ["CANCELED", "FINISHED", "FINISHED"]


def test_clearing_cancels_a_run_that_nothing_was_following(world):
    task = world.airflow.trigger("deferred")
    world.await_job(task)
    world.airflow.kill("triggerer")
    task.clear()
    until(lambda: world.states(task) == ["CANCELED", "RUNNING"])
    world.airflow.start("triggerer")
    world.end(world.await_job(task, number=2, try_number=2))
    task.await_state("success", 2)


def test_a_dag_run_that_is_deleted_and_created_again_has_its_own_run(world):
    task = world.airflow.trigger("worker")
    world.end(world.await_job(task))
    task.await_dag_run("success")
    task.await_worker_exit()
    world.airflow.call("DELETE", task.run_path)
    world.airflow.trigger("worker", task.run_id)
    world.end(world.await_job(task, number=2))
    task.await_state("success")


@both_modes
@pytest.mark.parametrize("state", ["failed", "success"])
def test_stopping_a_task_cancels_its_run(world, mode, state):
    task = world.airflow.trigger(mode)
    world.await_job(task)
    task.mark(state)
    until(lambda: world.states(task) == ["CANCELED"])


def test_a_trigger_completes_a_slow_cancellation(world):
    task = world.airflow.trigger("deferred")
    row = world.await_job(task)
    try:
        for pid in world.dispatcher_pids:
            os.kill(pid, signal.SIGSTOP)
        task.mark("failed")
        until(lambda: f"Cancelling run {row.trigger_id}" in task.log())
        # The triggerer cancels the trigger again every second.
        time.sleep(3)
    finally:
        for pid in world.dispatcher_pids:
            os.kill(pid, signal.SIGCONT)
    until(lambda: world.states(task) == ["CANCELED"])


@both_modes
def test_a_timeout_cancels_the_run(world, mode):
    task = world.airflow.trigger(f"{mode}-timeout")
    task.await_state("failed")
    until(lambda: world.states(task) == ["CANCELED"])


@both_modes
def test_each_mapped_task_has_its_own_run(world, mode):
    task = world.airflow.trigger(f"{mode}-mapped")
    until(lambda: world.states(task) == ["RUNNING"] * 2)
    if mode == "deferred":
        task.await_worker_exit(count=2)
    world.end(world.runs(task)[0])
    until(lambda: world.states(task) == ["FINISHED", "RUNNING"])
    until(lambda: sorted(task.get(f"/{index}")["state"] for index in (0, 1)) == [WAITING[mode], "success"])
    (index,) = [index for index in (0, 1) if task.get(f"/{index}")["state"] != "success"]
    task.mark("failed", f"/{index}")
    until(lambda: world.states(task) == ["FINISHED", "CANCELED"])


def test_native_templates_keep_text(world: World) -> None:
    task = world.airflow.trigger("native")
    for row in world.finish(task, 2):
        assert (row.labels["written"], row.labels["rendered"]) == ("1.10", "2027.10")


@needs_loops
def test_each_mapped_task_and_group_in_a_loop_has_its_own_run(world: World) -> None:
    rows = world.finish(world.airflow.trigger("mapped-loop"), 8)
    assert [row.labels["iteration"] for row in rows] == ["1"] * 4 + ["2"] * 4


@needs_loops
@both_modes
def test_clearing_a_gate_replaces_the_runs_of_later_iterations(world: World, mode: str) -> None:
    task = world.airflow.trigger(f"{mode}-loop")
    world.end(world.await_iteration(task, 1, number=1))
    world.await_iteration(task, 2, number=2)
    task.clear_in_loop(1, "body.__loop_gate")
    world.end(world.await_iteration(task, 2, number=3))
    task.await_dag_run("success")
    assert world.states(task) == ["FINISHED", "CANCELED", "FINISHED"]


@needs_loops
@both_modes
def test_stopping_an_iteration_cancels_its_run_while_a_later_one_runs(world: World, mode: str) -> None:
    task = world.airflow.trigger(f"{mode}-loop")
    world.end(world.await_iteration(task, 1, number=1))
    world.await_iteration(task, 2, number=2)
    task.clear_in_loop(1)
    world.await_iteration(task, 1, number=3)
    task.mark_in_loop(1, "success")
    until(lambda: world.states(task) == ["FINISHED", "RUNNING", "CANCELED"])
    task.mark_in_loop(2, "failed")
    until(lambda: world.states(task) == ["FINISHED", "CANCELED", "CANCELED"])


@needs_loops
def test_a_retry_of_an_earlier_iteration_attaches_to_its_run(world: World) -> None:
    task = world.airflow.trigger("worker-loop")
    world.finish(task, 2)
    task.clear_in_loop(1)
    row = world.await_iteration(task, 1, number=3)
    _, process = task.processes(task.in_loop(1)["pid"])
    process.terminate()
    until(lambda: task.in_loop(1)["try_number"] == 3)
    world.end(row)
    task.await_dag_run("success")
    assert world.states(task) == ["FINISHED"] * 3
