"""Tests schedules against a real cluster."""

from datetime import UTC, date, datetime, timedelta

import pytest
from support.cluster import HELLO, LIMIT, endless, hello, unique, until
from support.servers import losing_first_responses

import metastore
from metastore import RunSpec, schedules

# Due only on a leap day, so that the clock does not interfere.
RARELY = "0 0 29 2 *"


def test_a_schedule_runs_until_it_is_paused_and_is_deleted(client):
    name, settings = unique(), {"cron": "@every 1s", "catch_up_window": timedelta(minutes=5), "catch_up_runs": 1}
    assert client.schedules.apply(name, hello(), **settings).next_due
    entry = until(lambda: client.schedules.get(name).last_run)
    assert client.schedules.pause(name).next_due is None
    assert client.runs.wait(entry.trigger_id, timeout=LIMIT).details.labels == {"schedule": name}
    assert client.schedules.apply(name, hello(), **settings).differences == []
    change = client.schedules.apply(name, hello(), overlap="queue", dry_run=True, **settings)
    assert [(each.field, each.new) for each in change.differences] == [("overlap", "queue")]
    schedule = client.schedules.get(name)
    assert (schedule.status, schedule.overlap, schedule.policy.catch_up_window) == ("paused", "skip", "5m")
    assert schedule.upcoming[1] - schedule.upcoming[0] == timedelta(seconds=1)
    assert client.schedules.resume(name).next_due
    client.schedules.delete(name)
    with pytest.raises(metastore.NotFoundError):
        client.schedules.get(name)


def test_a_trigger_with_a_lost_response_starts_one_run_and_obeys_the_overlap_rule(connect, cluster):
    name = unique()
    with losing_first_responses(cluster) as (url, _):
        client = connect(url)
        client.schedules.apply(name, endless(), cron=RARELY)
        trigger_id = client.schedules.trigger(name, at=datetime(2026, 1, 2, 3, tzinfo=UTC), request_id="r1")
        assert client.schedules.trigger(name, request_id="r1") == trigger_id
        assert "20260102T030000Z" in trigger_id
        assert until(lambda: [row.trigger_id for row in client.runs.list(labels={"schedule": name})]) == [trigger_id]
        with pytest.raises(metastore.ConflictError):
            client.schedules.trigger(name)
        client.runs.cancel(trigger_id)
        client.schedules.delete(name)


def test_a_backfill_runs_the_due_times_of_its_days(client):
    name = unique()
    client.schedules.apply(name, RunSpec(jar=HELLO, args=[0]), cron="0 1 28,29 2 *", time_zone="Asia/Tokyo", overlap="allow")
    assert client.schedules.backfill(name, date(2024, 2, 28), date(2024, 2, 29)).due_times == 2
    until(lambda: [entry.outcome for entry in client.schedules.get(name).history] == ["finished"] * 2)
    due = [datetime(2024, 2, day, 16, tzinfo=UTC) for day in (27, 28)]
    assert [entry.due for entry in client.schedules.get(name).history] == due
    client.schedules.delete(name)


def test_a_failed_day_is_reported_until_it_is_dismissed(client):
    name, day = unique(), date(2024, 2, 29)
    client.schedules.apply(name, RunSpec(jar=HELLO, args=[0, 0, 3]), cron=RARELY)
    client.schedules.trigger(name, at=day)
    until(lambda: client.schedules.get(name).failed_count == 1)
    assert client.schedules.backfill(name, failed=True, max_active=2).backfill.runs == 1
    until(lambda: not client.schedules.get(name).is_backfilling)
    schedule = client.schedules.get(name)
    assert (schedule.status, schedule.last_backfill.finished, schedule.failed[0].first.date()) == ("failing", 0, day)
    with pytest.raises(metastore.InvalidRequestError, match="all=true"):
        client.schedules.dismiss(name)
    assert client.schedules.dismiss(name, all=True).due_times == 1
    assert [each.state for each in client.schedules.get(name, first=day, last=day).due_times] == ["dismissed"]
    client.schedules.delete(name)


def test_a_list_follows_pages(client, monkeypatch):
    monkeypatch.setattr(schedules, "_PAGE_ROWS", 2)
    names = sorted(unique() for _ in range(5))
    for name in names:
        client.schedules.apply(name, hello(), cron=RARELY)
    assert [row.name for row in client.schedules.list() if row.name in names] == names


def test_a_preview_and_its_errors(client):
    times = client.schedules.preview("30 2 * * *", time_zone="Europe/Berlin", after=date(2027, 3, 27), count=2)
    assert times == [datetime(2027, 3, 27, 1, 30, tzinfo=UTC), datetime(2027, 3, 28, 1, tzinfo=UTC)]
    with pytest.raises(metastore.InvalidRequestError, match="Nowhere"):
        client.schedules.preview("@daily", time_zone="Nowhere")
    with pytest.raises(metastore.InvalidRequestError, match="cron"):
        client.schedules.apply(unique(), hello(), cron="61 * * * *")
