"""Tests deployments against a real cluster."""

from datetime import timedelta

import pytest
from support.cluster import HELLO, LIMIT, endless, unique, until

import metastore


def test_the_life_of_a_deployment(client, connect, cluster):
    name, deployments = unique(), client.deployments
    policy = {"upgrade_mode": "stateless", "healthy_after": timedelta(seconds=1), "health_timeout": "2m"}
    assert deployments.apply(name, endless(), **policy).is_new
    assert deployments.wait(name, timeout=LIMIT).policy.healthy_after == "1s"
    assert not deployments.apply(name, endless(), **policy).is_new
    preview = deployments.apply(name, endless(priority=70), dry_run=True, **policy)
    assert [(each.field, each.new) for each in preview.differences] == [("run.priority", "70")]
    assert [row.generation for row in deployments.list() if row.name == name] == [1]
    metrics = deployments.metrics(name)
    assert (metrics.deployment.health, metrics.deployment.problems) == ("healthy", [])
    assert (metrics.deployment.totals, metrics.sample, metrics.history) == (None, None, [])
    for setting in ("stall_timeout", "restart_after_stall"):
        with pytest.raises(metastore.InvalidRequestError, match="need engine flink"):
            deployments.apply(name, endless(), **policy, **{setting: timedelta(minutes=5)})
    with pytest.raises(metastore.InvalidRequestError, match="autoscale needs engine flink"):
        deployments.apply(name, endless(), autoscale=metastore.Autoscale(max_parallelism=4, catch_up="5m"))
    with pytest.raises(metastore.ConflictError, match="has no Flink job"):
        deployments.scale(name, 2, operator="enrich")
    assert deployments.get(name).scaling.decisions == []

    crashing = metastore.RunSpec(jar=HELLO, args=["not a number"], config={"engine.process.created": "signal"})
    broken = deployments.apply(name, crashing, **policy)
    with pytest.raises(metastore.JobFailedError, match="generation 2"):
        deployments.wait(name, broken.generation, timeout=LIMIT)
    # A repeated script must fail too, although the deployment has returned to the working version.
    until(lambda: deployments.apply(name, crashing, dry_run=True, **policy).earlier_failure)
    assert deployments.apply(name, crashing, **policy).earlier_failure
    with pytest.raises(metastore.JobFailedError, match="generation 2"):
        deployments.wait(name, timeout=LIMIT)
    with pytest.raises(metastore.ConflictError):
        deployments.savepoint(name)
    with pytest.raises(metastore.NotFoundError):
        deployments.rollback(name, to=99)

    deployments.suspend(name)
    until(lambda: deployments.get(name).status == "SUSPENDED")
    assert deployments.get(name).health == "inactive"
    with pytest.raises(metastore.ConflictError, match="SUSPENDED"):
        deployments.wait(name)
    assert deployments.wait(name, deployments.resume(name).generation, timeout=LIMIT).job_id
    upgrade = deployments.apply(name, endless(priority=70), **policy)
    assert deployments.wait(name, upgrade.generation, timeout=LIMIT).run["run.priority"] == "70"
    assert "run.priority" not in deployments.wait(name, deployments.rollback(name, to=1).generation, timeout=LIMIT).run
    admin = connect(cluster.dispatchers, context=cluster.facts["context"])
    for call in (admin.deployments.state, admin.deployments.prune_state):
        for arguments in ({"name": name}, {"orphans": True}):
            with pytest.raises(metastore.ConflictError, match="state-dir"):
                call(older_than="1d", **arguments)
    deployments.delete(name)
    until(lambda: name not in {row.name for row in deployments.list()})
