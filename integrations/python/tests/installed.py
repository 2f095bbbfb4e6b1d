"""Runs a job with each client, from an installed wheel and metactl's variables. mypy also checks its types."""

import asyncio
import importlib.util
import sys
from typing import assert_type

import metastore
from metastore import AsyncClient, Client, Line, Run, RunSpec

assert "site-packages" in metastore.__file__, metastore.__file__
assert importlib.util.find_spec("airflow") is None, "the client must work without the extra"
spec = RunSpec(jar=sys.argv[1], args=["1", "10"])

with Client() as client:
    trigger_id = assert_type(client.runs.submit(spec), str)
    assert assert_type(list(client.runs.follow(trigger_id, timeout=120)), list[Line])[-1].text == "Goodbye"
    assert assert_type(client.runs.wait(trigger_id), Run).has_succeeded


async def main() -> None:
    async with AsyncClient() as client:
        assert assert_type(await client.runs.wait(await client.runs.submit(spec), timeout=120), Run).has_succeeded


asyncio.run(main())
