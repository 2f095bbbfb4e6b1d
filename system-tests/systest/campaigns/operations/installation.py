"""Starts a cluster on three of the machines from an archive: with the start scripts, or with units installed by hand."""
import json
import subprocess
from collections.abc import Iterable
from typing import Any

from systest.campaigns.operations.machines import ADMIN, FIRST, ROLES, Machines, attempt, run, until_on_hosts
from systest.harness.processes import Settings
from systest.harness.rest import Json

# Replaces Java. It records each start of main() in the ledger, and whether another attempt still held the job's lock.
JAVA = """#!/bin/bash
[ "$1" = -version ] && { echo 'openjdk version "17.0.0"' >&2; exit 0; }
exec 9> "/srv/shared/locks/${!#}"
flock -n 9 || echo overlap >> /srv/shared/ledger
echo "${!#}" >> /srv/shared/ledger
[ "${!#}" = service ] && exec sleep 86400
exec sleep 0.5
"""
# The sandbox would hide the ledger and the locks from that script.
WITH_FAKE_JAVA = {"engine.process.java": "/srv/shared/java", "job.sandbox.mode": "off", "node.slots": 16}


class Client:
    """Runs `metactl` on the administration machine."""

    def __init__(self, machines: Machines, metactl: str) -> None:
        self.machines, self.metactl = machines, metactl
        self.env: dict[str, str] = {}

    def command(self, *words: object) -> list[str]:
        variables = [f"{name}={value}" for name, value in self.env.items()]
        return self.machines.command(ADMIN, 'exec env "$@"', *variables, self.metactl, "--command-timeout", "30s", *words)

    def attempt(self, *words: object) -> subprocess.CompletedProcess[str]:
        return attempt(*self.command(*words))

    def run(self, *words: object) -> str:
        return run(*self.command(*words)).strip()

    def json(self, *words: object) -> Any:
        return json.loads(self.run("-o", "json", *words))

    def replicas(self) -> tuple[dict[str, str], str]:
        """The hosts of the voters, and that of the leader."""
        rows = self.json("cluster", "status")["replicas"]
        hosts = {row["name"]: row["address"].split("//")[-1].split(":")[0] for row in rows if row["state"] in ("leader", "follower")}
        return hosts, next(hosts[row["name"]] for row in rows if row["state"] == "leader")


class InstalledCluster(Client):
    """A cluster whose three hosts each run a replica, a dispatcher and a JobMaster process."""

    def __init__(self, machines: Machines, archive: str, is_secured: bool, is_systemd: bool) -> None:
        super().__init__(machines, "/srv/release/archive/bin/metactl")
        self.is_secured, self.is_systemd = is_secured, is_systemd
        self.home = "/opt/metastore" if is_systemd else "/home/admin/metastore"
        self.directory = "/home/admin/secure" if is_systemd else f"{self.home}/secure"
        self.env = {} if is_systemd else {"METASTORE_HOME": self.home}
        # A cluster directory remembers these after the first command.
        self.flags = ["--systemd", *(["--dir", self.directory] if is_secured else [])] if is_systemd else []
        (machines.shared / "java").write_text(JAVA)
        machines.on(FIRST[0], "cd /srv/shared; mkdir locks; touch ledger; chmod 777 locks java ledger")
        shared = {} if is_secured else {"security.insecure": True}
        self.settings: dict[str, Json] = {
            "replica": shared,
            "dispatcher": shared | {"jobmanager.jobmaster.single.enable": True},
            "jobmaster": shared | WITH_FAKE_JAVA,
        }
        # The other hosts are empty.
        for address in [ADMIN, *FIRST]:
            machines.on(address, 'cp -R "$1" "$2"', archive, self.home, user="root" if is_systemd else "admin")
        self.set_endpoints([f"{address}:2379" for address in FIRST])
        if is_systemd:
            self.start_units()
        else:
            self.start_with_scripts()

    def set_endpoints(self, endpoints: list[str]) -> None:
        """The commands update the context of a secured cluster themselves."""
        if self.is_secured:
            self.env["METACTL_CONTEXT"] = f"{self.directory}/users/admin/context.toml"
        else:
            self.env["METACTL_ENDPOINTS"] = ",".join(endpoints)

    def start_with_scripts(self) -> None:
        for role, name in zip(ROLES, ("REPLICAS", "DISPATCHERS", "JOB_MASTERS")):
            for address in [ADMIN, *FIRST]:
                self.machines.on(address, f'cd {self.home}/conf; echo "$1" > {role}.toml; echo "$2" > {name}',
                                 toml(self.settings[role]), "\n".join(FIRST), user="admin")
        self.machines.on(ADMIN, f"cd {self.home}; {'bin/metactl cluster init' if self.is_secured else ':'}; bin/start-cluster.sh")

    def start_units(self) -> None:
        """Installs the archive's units by hand."""
        if self.is_secured:
            self.machines.on(ADMIN, f"{self.home}/bin/metactl cluster init --dir secure {layout_flags(FIRST)}")
        for number, address in enumerate(FIRST, 1):
            self.machines.on(address, "useradd --system metastore; install -d /etc/metastore/secrets; "
                                      f"cp {self.home}/systemd/*.service /etc/systemd/system")
            for role in ROLES:
                self.configure_unit(address, role, f"{role}-{number}")
            self.machines.on(address, "systemctl enable --now " + " ".join(f"metastore-{role}" for role in ROLES))
        until_on_hosts("the cluster has formed", lambda: self.attempt("node", "list").stdout.count("alive") == 2 * len(FIRST))

    def configure_unit(self, address: str, role: str, name: str) -> None:
        if self.is_secured:
            self.machines.on(ADMIN, f"tar -C secure/processes -c {name} | ssh {address} sudo tar -xC /etc/metastore/secrets")
            self.machines.on(address, f"cd /etc/metastore; chown -R metastore: secrets/{name}; ln -s secrets/{name}/config.toml {role}.toml; "
                                      f'echo "$1" >> {role}.toml', toml(WITH_FAKE_JAVA) if role == "jobmaster" else "")
            return
        data = f"/var/lib/metastore/{name}"
        client = {"store.endpoints": [f"{host}:2379" for host in FIRST], "work-dir": f"{data}/work"}
        own: dict[str, Json] = {
            "replica": {"data-dir": data, "listen.client": f"{address}:2379", "listen.peer": f"{address}:2380",
                        "cluster.initial": [f"replica-{number}={host}:2380" for number, host in enumerate(FIRST, 1)]},
            "dispatcher": client | {"listen.rest": f"{address}:8081", "web.tmpdir": f"{data}/upload"},
            "jobmaster": client | {"listen.node": f"{address}:8092"},
        }
        self.machines.on(address, f'echo "$1" > /etc/metastore/{role}.toml', toml({"node.name": name} | own[role] | self.settings[role]))


def layout_flags(nodes: Iterable[str]) -> str:
    """The flags of `cluster init` for the first three hosts, and for a JobMaster process on each other one of `nodes`."""
    others = [address for address in nodes if address not in FIRST]
    return f"--hosts {','.join(FIRST)}" + (f" --jobmasters {','.join(others)}" if others else "")


def toml(settings: Settings) -> str:
    return "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
