"""Tests runs against a real cluster."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from support.cluster import HELLO, LIMIT, endless, hello, started, unique, until

import metastore
from metastore import AsyncClient, Client, RunSpec, runs


def test_a_run_finishes_and_has_its_output_and_history(client):
    limits = {"memory": "512MiB", "time_limit": timedelta(minutes=10), "priority": 60, "parallelism": 1}
    limits["config"] = {"pipeline.object-reuse": True, "a.list": ["b;c", 1], "an.empty.list": []}
    trigger_id = client.runs.submit(hello(1, labels={"team": "ä &=b"}, env={"TZ": "UTC"}, engine="process", **limits))
    run = client.runs.wait(trigger_id, timeout=LIMIT)
    assert (run.state, run.has_succeeded, run.details.labels) == ("FINISHED", True, {"team": "ä &=b"})
    assert abs(run.details.accepted_at - datetime.now(UTC)) < timedelta(hours=1)
    assert client.runs.output(trigger_id).splitlines()[1:] == ["step 1 of 1", "Goodbye"]
    history = client.runs.history(trigger_id)
    assert (history.job_id, history.events[0].kind, history.attempts[-1].exit_code) == (run.job_id, "accepted", 0)


def test_the_files_of_a_run_are_listed_and_read(client):
    trigger_id = client.runs.submit(hello(config={"env.java.opts.all": "-Xlog:gc:file=gc.log"}))
    client.runs.wait(trigger_id, timeout=LIMIT)
    (entry,) = client.runs.files(trigger_id, "gc.log").entries
    assert entry in client.runs.files(trigger_id, attempt=1).entries
    assert len(client.runs.read_file(trigger_id, "gc.log")) == entry.size > 0
    with pytest.raises(metastore.NotFoundError):
        client.runs.read_file(trigger_id, "missing")


def test_since_selects_output_by_time(client):
    trigger_id = client.runs.submit(hello(1))
    client.runs.wait(trigger_id, timeout=LIMIT)
    whole, later = client.runs.output(trigger_id), datetime.now(UTC) + timedelta(seconds=2)
    for since, expected in [(timedelta(hours=1), whole), (timedelta.max, whole), (later, "")]:
        assert client.runs.output(trigger_id, since=since) == expected
        assert [line.text for line in client.runs.follow(trigger_id, since=since)] == expected.splitlines()
    for bad in (timedelta(hours=-1), later.replace(tzinfo=None)):
        with pytest.raises(metastore.InvalidRequestError):
            client.runs.output(trigger_id, since=bad)


def test_a_trigger_id_starts_one_job_and_stays_text(client):
    trigger_id = unique() + "/a?b#c%2F{0}"
    assert client.runs.submit(hello(), trigger_id=trigger_id) == trigger_id
    job_id = client.runs.get(trigger_id).job_id
    client.runs.submit(hello(), trigger_id=trigger_id)
    assert client.runs.wait(trigger_id, timeout=LIMIT).job_id == job_id
    with pytest.raises(metastore.ConflictError) as different:
        client.runs.submit(hello(1), trigger_id=trigger_id)
    assert (different.value.code, different.value.status) == ("DIFFERENT", 409)
    client.runs.delete(trigger_id)
    with pytest.raises(metastore.NotFoundError, match="deleted"):
        client.runs.get(trigger_id)
    with pytest.raises(metastore.ConflictError) as deleted:
        client.runs.submit(hello(), trigger_id=trigger_id)
    assert deleted.value.code == "DELETED"


def test_a_run_with_a_running_job_is_deleted_only_with_keep_job(client):
    trigger_id = client.runs.submit(endless())
    until(lambda: client.runs.get(trigger_id).details.phase == "COMPLETED")
    with pytest.raises(metastore.ConflictError, match="keep_job=True"):
        client.runs.delete(trigger_id)
    client.runs.cancel(trigger_id)
    client.runs.delete(trigger_id)


def test_follow_crosses_attempts_and_a_failure_has_its_code(client):
    restart = {"restart-strategy.type": "fixed-delay", "restart-strategy.fixed-delay.attempts": 1}
    config = restart | {"restart-strategy.fixed-delay.delay": "10ms", "engine.process.created": "signal"}
    trigger_id = client.runs.submit(hello(1, 500, 3, config=config))
    lines = list(client.runs.follow(trigger_id, poll_interval=0.1, timeout=LIMIT))
    printed = [(line.attempt, line.text.split()[0]) for line in lines if line.stream == "stdout"]
    assert printed == [(attempt, word) for attempt in (1, 2) for word in ("Hello", "step", "Goodbye")]
    assert [line.text for line in lines if line.stream == "notice"] == ["attempt 2 has started"]
    with pytest.raises(metastore.JobFailedError, match="exit code 3") as failed:
        client.runs.wait(trigger_id)
    assert failed.value.code == "MAIN_FAILED"
    assert client.runs.wait(trigger_id, check=False).failure.exit_code == 3


def test_a_job_that_fails_at_its_start_shows_its_stderr(client):
    trigger_id = client.runs.submit(RunSpec(jar=HELLO, args=["ünï"]))
    lines = list(client.runs.follow(trigger_id, poll_interval=0.1, timeout=LIMIT))
    assert any(line.stream == "stderr" and 'input string: "ünï"' in line.text for line in lines)
    assert client.runs.get(trigger_id).failure.code == "MAIN_FAILED"


@pytest.mark.parametrize("require", [{}, {"no-node": "has-this"}], ids=["running", "waiting"])
def test_a_wait_times_out_and_a_cancel_ends_the_job(client, require):
    trigger_id = client.runs.submit(endless(require=require))
    until(lambda: client.runs.get(trigger_id).details.waiting if require else client.runs.get(trigger_id).attempts)
    with pytest.raises(metastore.WaitTimeoutError, match="no-node" if require else "is still"):
        client.runs.wait(trigger_id, timeout=0.1)
    client.runs.cancel(trigger_id, wait=True, timeout=LIMIT)
    assert client.runs.get(trigger_id).state == "CANCELED"
    client.runs.cancel(trigger_id)
    with pytest.raises(metastore.JobFailedError) as cancelled:
        client.runs.wait(trigger_id)
    assert cancelled.value.code == "CANCELED"
    if require:
        assert (list(client.runs.follow(trigger_id)), client.runs.output(trigger_id)) == ([], "")


def test_a_list_filters_and_follows_pages(client, monkeypatch):
    monkeypatch.setattr(runs, "_PAGE_ROWS", 2)
    labels, before = {"set": unique(), "text": "a&b=c d+é"}, datetime.now(UTC) - timedelta(minutes=1)
    ids = [client.runs.submit(hello(labels=labels, require={"no-node": "has-this"})) for _ in range(5)]
    assert [row.trigger_id for row in client.runs.list(labels=labels, since=before)] == ids[::-1]
    assert [row.trigger_id for row in client.runs.list(labels=labels, limit=3)] == ids[:1:-1]
    assert list(client.runs.list(labels=labels, until=before)) == []
    for trigger_id in ids:
        client.runs.cancel(trigger_id, wait=True, timeout=LIMIT)
    assert len(list(client.runs.list(labels=labels, state="CANCELED"))) == 5


def test_bad_input_gets_a_clear_error(client, monkeypatch):
    with pytest.raises(metastore.InvalidRequestError, match="priority"):
        client.runs.submit(hello(priority=101))
    with monkeypatch.context() as patch:
        # This request breaks the document's pattern on purpose.
        patch.setattr("support.contract.check_body", lambda *_: None)
        with pytest.raises(metastore.InvalidRequestError, match="triggerId"):
            client.runs.submit(hello(), trigger_id="has a space")
    with pytest.raises(metastore.NotFoundError, match="nothing"):
        client.runs.submit(hello(packages=["nothing:1.0.0"]))
    with pytest.raises(FileNotFoundError):
        client.runs.submit(RunSpec(jar="missing.jar"))
    with pytest.raises(metastore.InvalidRequestError, match="time zone"):
        list(client.runs.list(since=datetime.fromisoformat("2026-01-01")))
    with pytest.raises(metastore.InvalidRequestError, match="in quotes"):
        list(client.runs.list(labels={"release": 1.10}))
    with pytest.raises(metastore.InvalidRequestError, match="in quotes"):
        client.packages.get("lib", 1.10)
    with pytest.raises(metastore.InvalidRequestError, match="in quotes"):
        list(client.runs.list(labels={"final": True}))
    with pytest.raises(metastore.InvalidRequestError, match=r"request-id.*in quotes"):
        client.deployments.restart("prices", request_id=1.10)
    for trigger_id in ("", ".", ".."):
        with pytest.raises(metastore.InvalidRequestError):
            client.runs.get(trigger_id)


@pytest.mark.parametrize("fields", [{}, {"jar": "a", "jar_id": "b"}, {"jar": "a", "args": "x y"}, {"jar": "a", "arg": []}])
def test_an_invalid_spec_is_rejected(fields):
    with pytest.raises(ValueError, match="RunSpec"):
        RunSpec(**fields)


def test_a_class_of_a_package_needs_no_jar():
    assert RunSpec(entry_class="Main", packages=["app"]).body() == {"entryClass": "Main", "packages": ["app"]}
    with pytest.raises(ValueError, match="entry_class and packages"):
        RunSpec(entry_class="Main")


def test_threads_and_tasks_share_a_client(cluster):
    async def gather():
        async with AsyncClient(cluster.dispatchers, **cluster.credentials) as client:
            ids = await asyncio.gather(*(client.runs.submit(hello()) for _ in range(3)))
            return await asyncio.gather(*(client.runs.wait(each, timeout=LIMIT) for each in ids))

    with Client(cluster.dispatchers, **cluster.credentials) as client, ThreadPoolExecutor(3) as pool:
        ended = list(pool.map(lambda _: client.runs.wait(client.runs.submit(hello()), timeout=LIMIT), range(3)))
    assert len({run.job_id for run in ended + asyncio.run(gather())}) == 6


def test_the_blocking_client_works_inside_an_event_loop(cluster):
    """A notebook calls it that way."""

    async def cell():
        with Client(cluster.dispatchers, **cluster.credentials) as client:
            return list(client.runs.follow(client.runs.submit(hello()), timeout=LIMIT))

    assert asyncio.run(cell())[-1].text == "Goodbye"


def test_a_run_has_its_outcome_after_its_details_expire(tmp_path):
    with (
        started(tmp_path, "--set", "run.retention=1s", jobmasters=0) as cluster,
        Client(cluster.dispatchers, **cluster.credentials) as client,
    ):
        trigger_id = client.runs.submit(hello(exit_code=3))
        until(lambda: client.runs.get(trigger_id).details is None)
        assert client.runs.wait(trigger_id, check=False).failure.exit_code == 3
        assert list(client.runs.follow(trigger_id))[-1].text == "Goodbye"
