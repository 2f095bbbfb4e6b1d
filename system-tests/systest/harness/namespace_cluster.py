"""Configures a secured cluster that has a `Host` for each process."""
import json
from collections.abc import Sequence
from pathlib import Path

from systest.harness.namespaces import Host, Isolation
from systest.harness.processes import Command, Settings, run_quietly, set_flags


class NamespaceCluster:
    """`addresses` has `HOST[:PORT]` for each process, by a name such as replica-1. The caller boots and starts the hosts."""

    def __init__(self, metastored: Path, scratch: Path, addresses: dict[str, str], init_flags: Sequence[str] = ()) -> None:
        self.metastored, self.metactl = metastored, metastored.with_name("metactl")
        self.scratch, self.dir, self.addresses = scratch, scratch / "cluster", addresses
        self.context = self.dir / "users/admin/context.toml"
        self.admin_command: Command = [self.metactl, "--context", self.context]
        self.hosts: dict[str, Host] = {}
        # This also has the hosts that a clone has replaced.
        self.booted: list[Host] = []
        roles = [word for name, address in addresses.items() for word in (f"--{name.split('-')[0]}s", address)]
        run_quietly(self.metactl, "cluster", "init", "--dir", self.dir, "--secrets-dir", self.dir / "processes",
                    "--data-dir", scratch / "data", *roles, *init_flags)

    def boot(self, name: str, isolation: Isolation = Isolation.FULL, settings: Settings | None = None) -> Host:
        command: Command = [self.metastored, name.split("-")[0], "--config", self.config(name), *set_flags(settings or {})]
        host = self.hosts[name] = Host(self.addresses[name].split(":")[0], command, self.scratch / f"{name}.log", isolation)
        self.booted.append(host)
        return host

    def turn_off(self) -> None:
        for host in reversed(self.booted):
            host.turn_off()

    def config(self, name: str) -> Path:
        return self.dir / "processes" / name / "config.toml"

    def configure(self, name: str, settings: dict[str, object]) -> None:
        kept = [line for line in self.config(name).read_text().splitlines() if line.split(" = ")[0] not in settings]
        self.config(name).write_text("\n".join([*(f"{key} = {json.dumps(value)}" for key, value in settings.items()), *kept]))
