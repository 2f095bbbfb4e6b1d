"""Describes the job of a run, a deployment or a schedule."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Any, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator
from pydantic.alias_generators import to_camel

Duration = str | timedelta
"""A length of time. Text has a unit, as in "90s" or "2h"."""

_ENV_PREFIX = "containerized.master.env."


def duration_text(value: Duration | None) -> str | None:
    """Returns a duration as the server reads it."""
    return f"{value // timedelta(milliseconds=1)}ms" if isinstance(value, timedelta) else value


class RunSpec(BaseModel):
    """What to run. The fields are the flags of `metactl run submit`, and the server checks their limits."""

    model_config = ConfigDict(frozen=True, extra="forbid", coerce_numbers_to_str=True, hide_input_in_errors=True)

    jar: str | Path | None = None
    """A local JAR, which is sent with the request."""
    jar_id: str | None = None
    """The id of an uploaded JAR, instead of `jar`."""
    args: Sequence[str] = Field(default=(), serialization_alias="programArgsList")
    entry_class: str | None = None
    packages: Sequence[str] = ()
    """The packages on the class path, as NAME:VERSION, or as NAME for the latest version."""
    parallelism: int | None = None
    engine: Literal["process", "flink"] | None = None
    mode: Literal["session", "application"] | None = None
    flink_version: str | None = None
    config: Mapping[str, str] = Field(default={}, serialization_alias="flinkConfiguration", repr=False)
    env: Mapping[str, str] = Field(default={}, repr=False)
    labels: Mapping[str, str] = {}
    memory: str | None = None
    """A size such as "2GiB"."""
    cpus: float | None = None
    time_limit: Duration | None = None
    priority: int | None = None
    require: Mapping[str, str] = {}
    """The labels that the job's node must have."""
    secret_env: Mapping[str, str] = {}
    """Variables, each with the name of the secret that has its value."""
    secret_files: Mapping[str, str] = {}
    savepoint_path: str | None = None
    restore_mode: Literal["CLAIM", "NO_CLAIM", "LEGACY"] | None = None
    allow_non_restored_state: bool | None = None
    job_id: str | None = None

    @model_validator(mode="after")
    def _has_one_jar(self) -> Self:
        if (self.jar is None) == (self.jar_id is None):
            raise ValueError("set either jar, a local file, or jar_id, the id of an uploaded JAR")
        return self

    def attachment(self) -> Path | None:
        """Returns the file to send with the request."""
        return None if self.jar is None else Path(self.jar)

    def body(self) -> dict[str, Any]:
        """Returns the JSON of a run request."""
        values = {name: value for name, value in self if name not in ("jar", "engine", "env")}
        variables = {_ENV_PREFIX + name: value for name, value in self.env.items()}
        values["config"] = {**self.config, **variables, **({"engine": self.engine} if self.engine else {})}
        values["time_limit"] = duration_text(self.time_limit)
        return {
            RunSpec.model_fields[name].serialization_alias or to_camel(name): value
            for name, value in values.items()
            if value not in (None, (), [], {})
        }
