"""Finds the dispatchers and credentials of a cluster in arguments, metactl's variables and its context file."""

from __future__ import annotations

import ipaddress
import os
import re
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, TypedDict
from urllib.parse import quote, urlsplit

from .errors import SettingsError

StrPath = str | os.PathLike[str]

_DEFAULT_PORT = 8081
_PATH_KEYS = ("ca-file", "crl-file", "cert-file", "key-file", "token-file")
_TEXT_KEYS = ("ca", "token", "team")
_STORE_KEYS = ("endpoints", "user", "password-file")
_VARIABLES = {
    "ca_file": "METACTL_CACERT",
    "crl_file": "METACTL_CRL",
    "cert_file": "METACTL_CERT",
    "key_file": "METACTL_KEY",
    "token": "METACTL_TOKEN",
    "token_file": "METACTL_TOKEN_FILE",
    "team": "METACTL_TEAM",
}
# A source that sets one field of a group replaces the whole group.
_GROUPS = (("ca", "ca_file"), ("crl_file",), ("cert_file", "key_file"), ("token", "token_file"), ("team",))


class Credentials(TypedDict, total=False):
    """The keyword arguments of a client that override the keys of a context. `ca` is the PEM text of `ca_file`.

    `team` gets what the client creates. An empty name overrides the team of a context.
    """

    token: str | None
    token_file: StrPath | None
    ca: str | None
    ca_file: StrPath | None
    crl_file: StrPath | None
    cert_file: StrPath | None
    key_file: StrPath | None
    team: str | None


@dataclass(frozen=True)
class Settings:
    """The addresses and credentials of one cluster."""

    dispatchers: tuple[str, ...] = ()
    token: str | None = field(default=None, repr=False)
    token_file: StrPath | None = None
    ca: str | None = field(default=None, repr=False)
    ca_file: StrPath | None = None
    crl_file: StrPath | None = None
    cert_file: StrPath | None = None
    key_file: StrPath | None = None
    team: str | None = None

    def overridden_by(self, other: Settings) -> Settings:
        """Returns these settings with everything that `other` sets."""
        changes: dict[str, Any] = {"dispatchers": other.dispatchers or self.dispatchers}
        for group in _GROUPS:
            values = {name: getattr(other, name) for name in group}
            if any(value is not None for value in values.values()):
                changes |= values
        return replace(self, **changes)

    def urls(self) -> tuple[str, ...]:
        """Returns the dispatchers' URLs. An address without a scheme gets TLS by metactl's rules."""
        has_files = any((self.ca, self.ca_file, self.crl_file, self.cert_file))
        tls = has_files or any(item.lower().startswith("https://") for item in self.dispatchers)
        has_token = bool(self.token or self.token_file)
        urls = (_url(item, tls or (has_token and not _protects_token(_url(item, False)))) for item in self.dispatchers)
        return tuple(urls)

    def bearer(self) -> str | None:
        """Returns the token, from its file if necessary, or else the session of `metactl login`. No error quotes it."""
        token = self.token
        if token is None and self.token_file is not None:
            try:
                token = Path(self.token_file).read_text(encoding="utf-8-sig", errors="replace")
            except OSError as error:
                raise SettingsError(f"cannot read the token file: {error.strerror}") from None
        if token is None and self.cert_file is None:
            token = _session(self.urls())
        if token is None:
            return None
        token = token.strip().removeprefix("Bearer ")
        if not re.fullmatch(r"[!-~]+", token):
            raise SettingsError("the token must be one word of ASCII characters, as metactl token create prints it")
        for url in self.urls():
            if not _protects_token(url):
                raise SettingsError(f"a token is sent only over TLS or to this host, not to {url}; use https://")
        return token


def resolve(dispatchers: str | Sequence[str] | None, context: StrPath | None, credentials: Credentials) -> Settings:
    """Combines a client's arguments with a context.

    The variables and the default context apply only if the arguments name no cluster, so that their credentials never
    reach another one.
    """
    if context:
        base = read_context(context)
    elif dispatchers is None:
        base = _from_environment()
    else:
        base = Settings()
    settings = base.overridden_by(Settings(_items(dispatchers or ()), **credentials))
    if not settings.dispatchers:
        raise SettingsError("no dispatcher is set: pass its URL, set METACTL_DISPATCHER, or add dispatchers to the context")
    if (settings.cert_file is None) != (settings.key_file is None):
        raise SettingsError("a client certificate and its key go together: set both cert_file and key_file")
    if settings.team and not re.fullmatch(r"[a-z0-9][a-z0-9_-]*", settings.team):
        raise SettingsError(f"invalid team {settings.team!r}: expected lower-case letters, digits, dashes and underscores")
    return settings


def read_context(file: StrPath) -> Settings:
    """Reads a context file of metactl."""
    path = Path(file).expanduser()
    try:
        table = tomllib.loads(path.read_text(encoding="utf-8-sig"))
    except (OSError, ValueError) as error:
        raise SettingsError(f"cannot read the context file {path}: {error}") from None
    values: dict[str, Any] = {}
    for key, value in table.items():
        if key in _STORE_KEYS:
            continue
        if key == "dispatchers":
            items = value if isinstance(value, list) else [value]
            if not all(isinstance(item, str) for item in items):
                raise SettingsError(f"{path}: dispatchers must be a list of URLs")
            values[key] = _items(items)
        elif key not in _PATH_KEYS + _TEXT_KEYS:
            raise SettingsError(f"{path}: unknown key {key}")
        elif not isinstance(value, str):
            raise SettingsError(f"{path}: {key} must be a string")
        else:
            values[key.replace("-", "_")] = _beside(path, value) if key in _PATH_KEYS else value
    for key in _TEXT_KEYS:
        if key in table and f"{key}-file" in table:
            raise SettingsError(f"{path}: {key} and {key}-file are both set; remove one")
    if "ca_file" in values and (crl := values["ca_file"].with_name("crl.pem")).exists():
        values.setdefault("crl_file", crl)
    return Settings(**values)


def _from_environment() -> Settings:
    values = {name: os.environ.get(variable) or None for name, variable in _VARIABLES.items()}
    given = Settings(_items(os.environ.get("METACTL_DISPATCHER", "")), **values)
    if os.environ.get("METACTL_ENDPOINTS") and not given.dispatchers:
        # metactl would ask that store for its dispatchers. Those of the context may be another cluster's.
        raise SettingsError("METACTL_ENDPOINTS is set, but this client needs dispatchers: set METACTL_DISPATCHER")
    if (named := os.environ.get("METACTL_CONTEXT")) is not None:
        return read_context(named).overridden_by(given) if named else given
    default = _directory() / "context.toml"
    if not os.path.lexists(default):
        return given
    context = read_context(default)
    listed = replace(context, dispatchers=given.dispatchers).urls()
    return context.overridden_by(given) if set(listed) <= set(context.urls()) else given


def _directory() -> Path:
    config = os.environ.get("XDG_CONFIG_HOME", "")
    return Path(config if os.path.isabs(config) else os.path.expanduser("~/.config"), "metastore")


def _session(urls: Sequence[str]) -> str | None:
    """Returns the token if one login covers all of these dispatchers. metactl names a file by its URL."""
    names = (quote(re.sub(r"^(https://[^/]*):443(?=/|$)", r"\1", url), safe="+") for url in urls)
    try:
        tokens = {(_directory() / "sessions" / name).read_text(encoding="ascii") for name in names}
    except (OSError, ValueError):
        return None
    return tokens.pop() if len(tokens) == 1 and all(map(_protects_token, urls)) else None


def _beside(context: Path, value: str) -> Path:
    """Resolves a path relative to the context file, or to the file that it links to."""
    path = os.path.expanduser(re.sub(r"^\$(HOME|\{HOME\})(?=/|$)", "~", value))
    direct, linked = context.parent / path, context.resolve().parent / path
    return linked if linked.exists() and not direct.exists() else direct


def _items(addresses: str | Sequence[str]) -> tuple[str, ...]:
    joined = addresses if isinstance(addresses, str) else ",".join(addresses)
    return tuple(item.strip() for item in joined.split(",") if item.strip())


def _url(item: str, tls: bool) -> str:
    if set(item) & set("@?#"):
        # The item is not quoted, because it may hold a password.
        raise SettingsError("a dispatcher's URL must not have a user name or a query; pass a token instead")
    has_scheme = "://" in item
    try:
        url = urlsplit(item if has_scheme else f"{'https' if tls else 'http'}://{item}")
        port = "" if has_scheme or url.port else f":{_DEFAULT_PORT}"
        is_valid = url.scheme in ("http", "https") and url.hostname and url.port != 0 and not re.search(r"[\s;]", item)
    except ValueError:
        is_valid = False
    if not is_valid:
        raise SettingsError(f"invalid dispatcher address {item!r}; expected https://HOST:PORT")
    return f"{url.scheme}://{url.netloc.lower()}{port}{url.path.rstrip('/')}"


def _protects_token(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    if url.startswith("https://") or host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
