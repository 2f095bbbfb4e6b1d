"""Tests what the provider derives from a task and a connection. It imports Airflow, but starts no server."""

import runpy
import tomllib
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import airflow
import pytest
from airflow.models import Connection
from installation import IS_2, needs_loops
from jinja2 import UndefinedError
from packaging.requirements import Requirement

from metastore import RunSpec
from metastore.airflow import _compat, hooks
from metastore.airflow._runs import TaskRuns
from metastore.airflow.operators import MetastoreRunOperator
from metastore.errors import SettingsError
from metastore.settings import resolve

if IS_2:
    from airflow import DAG
else:
    from airflow.sdk import DAG

# Each of these is also a Python literal, or would lose white space in Jinja.
TEXTS = ["1.10", "+4915112345678", "0x1F", "1_000", "1,2,3", "True", "None", "'a'", '{"a": 1.10}', "[1]", "", "a\r\nb\n"]


def runs_of(map_index: int = -1, region: int = 0, iteration: int | None = None, max_tries: int = 2) -> TaskRuns:
    loop = SimpleNamespace(index=iteration) if iteration else None
    place = {"map_index": map_index, "region_id": UUID(int=region), "loop": loop}
    task = SimpleNamespace(dag_id="report", task_id="job", run_id="one", max_tries=max_tries, **place)
    return TaskRuns.of({"ti": task, "dag_run": SimpleNamespace(start_date=datetime(2027, 1, 1, tzinfo=UTC))}, "prod")


def render(spec: object, native: bool = True, **params: object) -> MetastoreRunOperator:
    with DAG("report", schedule=None, render_template_as_native_obj=native):
        task = MetastoreRunOperator(task_id="job", spec=spec, conn_id="1.10")
    task.render_template_fields({"params": params})
    return task


def rendered_spec(fields: dict[str, Any], native: bool = True, **params: object) -> RunSpec:
    return RunSpec.model_validate(render({"jar": "a.jar"} | fields, native, **params).spec)


def urls_of(**fields: object) -> tuple[str, ...]:
    return resolve(hooks._arguments(Connection(conn_id="metastore", **fields))["dispatchers"], None, {}).urls()


@pytest.mark.parametrize(
    ("place", "prefix"),
    [
        ({}, "airflow-4c31863975f27c04f732aff8-2cfeec8ff118-"),
        ({"map_index": 3}, "airflow-a06f47d9bd0e06df6a603c08-2cfeec8ff118-"),
        # Airflow 3.4 gives every mapped task a region.
        ({"map_index": 3, "region": 7}, "airflow-a06f47d9bd0e06df6a603c08-2cfeec8ff118-"),
        ({"region": 7, "iteration": 1}, "airflow-4c31863975f27c04f732aff8-2cfeec8ff118-"),
        ({"map_index": 3, "region": 7, "iteration": 1}, "airflow-a06f47d9bd0e06df6a603c08-2cfeec8ff118-"),
        pytest.param({"region": 7, "iteration": 2}, "airflow-3f99d48cf7ac426d081765d0-88a35d7fb21a-", marks=needs_loops),
    ],
)
def test_trigger_ids_never_change(place: dict[str, int], prefix: str) -> None:
    assert runs_of(**place)._prefix == prefix


@needs_loops
def test_each_iteration_and_map_index_is_an_instance() -> None:
    instances = {runs_of(map_index, 7, iteration).instance for map_index in (-1, 0, 1, 2) for iteration in (1, 2, 3)}
    assert len(instances) == 12


@needs_loops
def test_a_cleared_or_replaced_iteration_is_a_new_series_of_its_instance() -> None:
    series = [runs_of(region=7, iteration=2), runs_of(region=8, iteration=2), runs_of(region=7, iteration=2, max_tries=3)]
    assert len({each.instance for each in series}) == 1
    assert len({each.series for each in series}) == 3


def test_the_extra_admits_the_supported_versions() -> None:
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    (requirement,) = project["optional-dependencies"]["airflow"]
    assert Requirement(requirement).specifier == _compat.SUPPORTED


@pytest.mark.parametrize("version", ["2.10.5", "3.0.3", "3.5.0", "3.5.0rc1", "4.0.0"])
def test_the_provider_does_not_load_in_an_untested_airflow(monkeypatch: pytest.MonkeyPatch, version: str) -> None:
    monkeypatch.setattr(airflow, "__version__", version)
    with pytest.raises(ImportError, match=f"does not support Airflow {version}"):
        runpy.run_path(_compat.__file__)


@pytest.mark.parametrize("native", [True, False])
@pytest.mark.parametrize("text", TEXTS)
def test_text_stays_as_it_was_written(native: bool, text: str) -> None:
    def fields(value: str) -> dict[str, Any]:
        scalars = ("jar", "entry_class", "flink_version", "memory", "time_limit", "savepoint_path", "job_id")
        mappings = ("env", "labels", "require", "secret_env", "secret_files")
        return {
            **dict.fromkeys(scalars, value),
            **{name: [value] for name in ("args", "packages", "files")},
            **{name: {"key": value} for name in mappings},
            "config": {"one": value, "list": [value]},
        }

    for source in (text, "{{ params.text }}", "{{ params.text[:1] }}{{ params.text[1:] }}"):
        assert rendered_spec(fields(source), native, text=text) == RunSpec(**fields(text))


def test_text_stays_in_blocks_a_run_spec_and_the_connection_id() -> None:
    args = ["{% set version %}1.10{% endset %}v{{ version }}", "{% if false %}a{% endif %}", "{{ params.rate | string }}"]
    task = render(RunSpec(jar="a.jar", args=args, flink_version="1.20"), rate=0.5)
    assert task.spec == {"jar": "a.jar", "args": ["v1.10", "", "0.5"], "flink_version": "1.20"}
    assert task.conn_id == "1.10"


@pytest.mark.parametrize("template", ["{{ params.value }}", "{{ params.value | tojson }}"])
@pytest.mark.parametrize("fields", [{"args": ["1.10", "True"]}, {"env": {"MONTH": "2027.10"}}, {"config": {"a": ["1.10"]}}])
def test_a_native_template_yields_a_whole_list_mapping_or_spec(template: str, fields: dict[str, Any]) -> None:
    ((name, value),) = fields.items()
    assert rendered_spec({name: template}, value=value) == RunSpec(jar="a.jar", **fields)
    assert render(template, value=fields).spec == fields


def test_a_native_template_yields_typed_values() -> None:
    values = {"parallelism": 4, "cpus": 0.5, "time_limit": timedelta(hours=1), "savepoint_path": None}
    fields = {name: f"{{{{ params.{name} }}}}" for name in values} | {
        "args": ["{{ params.parallelism }}"],
        "config": {"jars": "{{ params.jars }}", "on": "{{ params.on }}"},
        "memory": "{% if false %}2GiB{% endif %}",
        "priority": "{{ 1 + 1 }}",
    }
    expected = RunSpec(jar="a.jar", args=["4"], config={"jars": ["a", "b"], "on": True}, priority=2, **values)
    assert rendered_spec(fields, jars=["a", "b"], on=True, **values) == expected


@pytest.mark.parametrize("value", [1.10, True])
@pytest.mark.parametrize("fields", [{"args": ["{{ params.value }}"]}, {"args": "[{{ params.value }}]"}])
def test_a_native_value_without_text_is_rejected(fields: dict[str, Any], value: object) -> None:
    with pytest.raises(ValueError, match=r"(?s)args\.0.*expected text.*\| string"):
        rendered_spec(fields, value=value)


@pytest.mark.parametrize("native", [True, False])
def test_an_undefined_variable_is_named(native: bool) -> None:
    with pytest.raises(UndefinedError, match="month"):
        rendered_spec({"args": ["{{ params.month }}"]}, native)


@pytest.mark.parametrize(
    ("host", "port", "urls"),
    [
        ("https://gw/metastore", 8443, "https://gw:8443/metastore"),
        ("https://gw/metastore/", None, "https://gw/metastore"),
        ("https://gw/", 8443, "https://gw:8443"),
        ("gw/metastore", 8443, "http://gw:8443/metastore"),
        ("https://gw:8443/metastore", 8443, "https://gw:8443/metastore"),
        ("d1, d2,", 8443, "http://d1:8443 http://d2:8443"),
        ("d1:8081,d2", 8443, "http://d1:8081 http://d2:8443"),
        ("https://[::1]/metastore", 8443, "https://[::1]:8443/metastore"),
        ("[::1]:8443", 8443, "http://[::1]:8443"),
        ("::1", 8443, "http://[::1]:8443"),
        ("::1", None, "http://[::1]:8081"),
    ],
)
def test_a_connections_port_follows_its_host(host: str, port: int | None, urls: str) -> None:
    assert urls_of(host=host, port=port) == tuple(urls.split())


@pytest.mark.parametrize(
    ("uri", "url"),
    [
        ("metastore://gw:8443/", "http://gw:8443"),
        ("metastore://gw:8443/http", "http://gw:8443"),
        ("metastore://https://gw:8443/a/b/", "https://gw:8443/a/b"),
        ("metastore://https%3A%2F%2Fgw%2Fmetastore:8443", "https://gw:8443/metastore"),
        ("metastore://https://[::1]:8443", "https://[::1]:8443"),
    ],
)
def test_a_connection_uri_keeps_its_parts(uri: str, url: str) -> None:
    assert urls_of(uri=uri) == (url,)


def test_a_connection_with_two_ports_is_rejected() -> None:
    with pytest.raises(SettingsError, match="has port 8443, and another in its host"):
        urls_of(host="https://gw:8081", port=8443)
