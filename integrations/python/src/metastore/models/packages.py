"""Defines the status of packages, and the bodies of their operations."""

from __future__ import annotations

from pydantic import Field

from ._base import Model


class Copy(Model):
    """A package on one node."""

    node: str
    status: str
    alive: bool
    bytes: int
    holders: list[str]
    usage_count: int = Field(validation_alias="usageCount")
    error: str | None = None


class PackageHolder(Model):
    """What starts jobs on a package for as long as it exists. `kind` is "schedule" or "deployment"."""

    kind: str
    name: str


class Package(Model):
    """A version of a package. `status` is CREATING, READY, DEGRADED, LOST, REMOVING or PURGING."""

    name: str
    version: str
    status: str
    op: str
    coordinator: str
    digest: str | None = None
    files: int
    bytes: int
    nodes: list[Copy]
    jobs: list[str]
    held_by: list[PackageHolder] = Field(default_factory=list, validation_alias="heldBy")
    error: str | None = None
    created_by: str | None = None
    team: str | None = None


class PackageList(Model):
    """The body of a list."""

    packages: list[Package]


class MissingFile(Model):
    """A file that a create still needs, from the offset `received`."""

    blake3: str
    size: int
    received: int


class Missing(Model):
    """A create in progress."""

    op: str
    missing: list[MissingFile]


class Finding(Model):
    """The state of one file on one node. The file "*" is the whole copy."""

    node: str
    file: str
    state: str
    detail: str | None = None


class Checked(Model):
    """The result of verifying a package's checksums."""

    name: str
    version: str
    clean: bool
    rows: list[Finding]


class UploadedJar(Model):
    """Flink's response to an upload."""

    filename: str
