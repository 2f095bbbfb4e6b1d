"""Tests how a RunSpec turns Python's values into text."""

from datetime import timedelta
from pathlib import Path

import pytest

from metastore import RunSpec


@pytest.mark.parametrize(
    "fields",
    [
        {"flink_version": 1.20},
        {"labels": {"release": 1.10}},
        {"require": {"flink": 1.20}},
        {"packages": [1.10]},
        {"secret_env": {"KEY": 1.10}},
    ],
)
def test_a_float_is_no_name_or_version(fields):
    with pytest.raises(ValueError, match=rf"(?s){next(iter(fields))}.*put it in quotes"):
        RunSpec(jar="a", **fields)


def test_numbers_remain_arguments_and_variables():
    body = RunSpec(jar="a", args=[1, 0.5], env={"RATE": 0.5}, labels={"shard": 3}).body()
    assert (body["programArgsList"], body["labels"]) == (["1", "0.5"], {"shard": "3"})
    assert body["flinkConfiguration"] == {"containerized.master.env.RATE": "0.5"}


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (True, "true"),
        (False, "false"),
        (0, "0"),
        (0.25, "0.25"),
        (timedelta(minutes=1), "60000ms"),
        (Path("/data"), "/data"),
        ("a;'b'", "a;'b'"),
        ([], ""),
        (("a b", 1, True, timedelta(seconds=1)), "a b;1;true;1000ms"),
        (["a;b", "it's", '"', " c", ""], "'a;b';'it''s';'\"';' c';''"),
        (["[a]"], "'[a]'"),
        (["- a"], "'- a'"),
    ],
)
def test_a_setting_has_flinks_syntax(value, text):
    spec = RunSpec(jar="a", config={"key": value})
    assert spec.body()["flinkConfiguration"] == {"key": text}
    # Airflow's operator stores a spec in this form.
    assert RunSpec(**spec.model_dump(exclude_defaults=True)).body() == spec.body()


@pytest.mark.parametrize("value", [None, {"a": "hidden"}, [["hidden"]], {"hidden"}])
def test_another_setting_is_rejected_without_its_value(value):
    with pytest.raises(ValueError, match=r"(?s)1 validation error.*config\.key.*or a list of those") as raised:
        RunSpec(jar="a", config={"key": value})
    assert "hidden" not in str(raised.value)
