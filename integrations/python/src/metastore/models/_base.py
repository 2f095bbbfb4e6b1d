"""Defines what all response bodies have in common."""

from __future__ import annotations

import functools
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, TypeVar, cast

import httpx
from pydantic import BaseModel, BeforeValidator, ConfigDict, TypeAdapter, ValidationError

from ..errors import MetastoreError

T = TypeVar("T")

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def _from_millis(value: object) -> object:
    return _EPOCH + timedelta(milliseconds=value) if isinstance(value, int) else value


Time = Annotated[datetime, BeforeValidator(_from_millis)]


class Model(BaseModel):
    """A response body. Unknown fields are ignored and states are plain strings, so that a newer server can add both."""

    # A program uses few of the models, so each builds its validator at its first use. A model whose constructor is called
    # turns that off, because the deferred build of a class is not safe between threads.
    model_config = ConfigDict(
        frozen=True, alias_generator=lambda name: name.replace("_", "-"), populate_by_name=True, defer_build=True
    )


@functools.cache
def _adapter(shape: Any) -> TypeAdapter[Any]:
    return TypeAdapter(shape)


def parse(shape: type[T], response: httpx.Response) -> T:
    """Parses a response as a model, or as a list of models."""
    try:
        parsed: T = _adapter(cast(Any, shape)).validate_json(response.content)
        return parsed
    except ValidationError as error:
        first = error.errors()[0]
        where = ".".join(map(str, first["loc"])) or "body"
        message = f"unexpected response from {response.url}: {where}: {first['msg']}; is this a dispatcher?"
        raise MetastoreError(message, status=response.status_code) from None
