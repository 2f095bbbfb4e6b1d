"""Creates clients from an Airflow connection."""

from __future__ import annotations

import asyncio
import ipaddress
import re
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any

from pydantic import BaseModel, ConfigDict, ValidationError

from ..client import AsyncClient, Client
from ..errors import MetastoreError, SettingsError
from . import get_provider_info
from ._compat import HOOK_DESCRIBES_FORM, BaseHook, aget_connection

if TYPE_CHECKING:
    from airflow.sdk import Connection

# Not "metastore_default", which is the connection of Hive's metastore.
DEFAULT_CONN_ID = "metastore"


class Extra(BaseModel):
    """The extra field of a connection. All keys but the last two are arguments of the client."""

    model_config = ConfigDict(extra="forbid")

    context: str | None = None
    token_file: str | None = None
    ca: str | None = None
    ca_file: str | None = None
    crl_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None
    timeout: float = 30.0
    retry_timeout: float = 300.0
    console_url: str | None = None
    """Where browsers reach a dispatcher, if not at the address that workers use."""
    namespace: str = ""
    """Separates the runs of Airflow installations that share a cluster."""


class MetastoreHook(BaseHook):
    """Connects to the dispatchers in a connection's host, with its password as the token."""

    conn_name_attr = "conn_id"
    default_conn_name = DEFAULT_CONN_ID
    conn_type = "metastore"
    hook_name = "Metastore"

    def __init__(self, conn_id: str = DEFAULT_CONN_ID) -> None:
        super().__init__()
        self.conn_id = conn_id

    if HOOK_DESCRIBES_FORM:

        @classmethod
        def get_ui_field_behaviour(cls) -> dict[str, Any]:
            """Returns the labels and the hidden fields of the connection form."""
            form = get_provider_info()["connection-types"][0]["ui-field-behaviour"]
            return {key.replace("-", "_"): value for key, value in form.items()}

    @cached_property
    def _connection(self) -> Connection:
        return self.get_connection(self.conn_id)

    @property
    def extra(self) -> Extra:
        """The connection's extra field."""
        return _extra_of(self._connection)

    def get_conn(self) -> Client:
        """Returns a new client, which the caller closes."""
        return Client(**_arguments(self._connection))

    async def aget_conn(self) -> AsyncClient:
        """Returns a new asynchronous client, without blocking the event loop. The caller closes it."""
        arguments = _arguments(await aget_connection(self, self.conn_id))
        return await asyncio.to_thread(lambda: AsyncClient(**arguments))

    def test_connection(self) -> tuple[bool, str]:
        """Checks that a dispatcher accepts the credential."""
        try:
            arguments = _arguments(self._connection)
            arguments["retry_timeout"] = 0
            with Client(**arguments) as client:
                next(client.runs.list(limit=1), None)
        except MetastoreError as error:
            return False, str(error)
        return True, "A dispatcher accepted the connection"


def _extra_of(connection: Connection) -> Extra:
    try:
        return Extra.model_validate_json(connection.extra or "{}")
    except ValidationError as error:
        # Pydantic's own message would quote the value.
        problems = "; ".join(": ".join([*map(str, each["loc"]), each["msg"]]) for each in error.errors())
        raise SettingsError(f"invalid extra field of connection {connection.conn_id}: {problems}") from None


def _arguments(connection: Connection) -> dict[str, Any]:
    extra, dispatchers = _extra_of(connection), _dispatchers(connection)
    if not dispatchers and not extra.context:
        raise SettingsError(f"connection {connection.conn_id} has no dispatchers: set its host, or context in its extra")
    arguments = extra.model_dump(exclude={"console_url", "namespace"})
    return arguments | {"dispatchers": dispatchers, "token": connection.password or None}


def _dispatchers(connection: Connection) -> list[str]:
    """Reassembles the addresses. From a URI, Airflow takes the port, the path as the schema, and an IPv6 host's brackets."""
    # By the convention of Airflow's HTTP connections, the schema can also be a protocol.
    common_path = "" if connection.schema in (None, "", "http", "https") else f"/{connection.schema}"
    addresses, ports = [], set()
    for item in filter(None, map(str.strip, (connection.host or "").split(","))):
        scheme, separator, rest = item.partition("://") if "://" in item else ("", "", item)
        host, _, path = rest.partition("/")
        with suppress(ValueError):
            host = f"[{ipaddress.IPv6Address(host)}]"
        if own_port := re.search(r":(\d+)$", host):
            ports.add(int(own_port[1]))
        elif connection.port:
            ports.add(connection.port)
            host = f"{host}:{connection.port}"
        addresses.append(f"{scheme}{separator}{host}{f'/{path}' if path else common_path}")
    if addresses and connection.port and connection.port not in ports:
        raise SettingsError(
            f"connection {connection.conn_id} has port {connection.port}, and another in its host: remove one"
        )
    return addresses
