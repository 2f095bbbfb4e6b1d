"""Installs a release on three of the machines, and starts a cluster there in the way that the manual describes."""
import json
import os
import shutil
import subprocess

from machines import ADDRESSES, run, until

ROLES = ("replica", "dispatcher", "jobmaster")
FIRST = ADDRESSES[:3]

# Replaces Java. It records each start of main() in the ledger, and whether another attempt still held the job's lock.
JAVA = """#!/bin/bash
[ "$1" = -version ] && {{ echo 'openjdk version "17.0.0"' >&2; exit 0; }}
exec 9> "{place}/locks/${{!#}}"
flock -n 9 || echo overlap >> "{place}/ledger"
echo "${{!#}}" >> "{place}/ledger"
[ "${{!#}}" = service ] && exec sleep 86400
exec sleep 0.5
"""


def lay_out(tree, binaries, source):
    """Writes the part of an archive that hosts need."""
    shutil.copytree(source / "conf", tree / "conf")
    shutil.copytree(source / "deploy/systemd", tree / "systemd")
    (tree / "bin").mkdir()
    for file in [binaries / "metastored", binaries / "metactl", *(source / "deploy").glob("*.sh")]:
        shutil.copy(file, tree / "bin")


class Site:
    """A cluster whose three hosts each run a replica, a dispatcher and a JobMaster process."""

    def __init__(self, machines, first_release, metactl, is_secured, is_systemd):
        self.machines, self.metactl, self.is_secured, self.is_systemd = machines, metactl, is_secured, is_systemd
        self.root, place = machines.root, machines.place
        self.home = self.root / "metastore"
        self.env = {"PATH": os.environ["PATH"], "METASTORE_HOME": str(self.home), "METASTORE_SSH_OPTS": " ".join(machines.ssh_options)}
        self.flags = ["--systemd", "--config-dir", self.root / "etc"] if is_systemd else []
        (place / "locks").mkdir()
        (place / "java").write_text(JAVA.format(place=place))
        (place / "java").chmod(0o755)
        shared = {} if is_secured else {"security.insecure": True}
        self.settings = {
            "replica": shared,
            "dispatcher": shared | {"jobmanager.jobmaster.single.enable": True},
            "jobmaster": shared | {"engine.process.java": str(place / "java"), "job.sandbox.mode": "off", "node.slots": 16},
        }
        lay_out(self.home, *first_release)
        for role, name in zip(ROLES, ("REPLICAS", "DISPATCHERS", "JOB_MASTERS")):
            (self.home / "conf" / f"{role}.toml").write_text(toml(self.settings[role]))
            (self.home / "conf" / name).write_text("\n".join(FIRST) + "\n")
        # The start scripts can be copied to a new host, while systemd's units and user must be there.
        for address in ADDRESSES if is_systemd else FIRST:
            shutil.copytree(self.home, machines.disk(address) / "metastore", copy_function=os.link)
        self.set_endpoints([f"{address}:2379" for address in FIRST])
        self.start()

    def set_endpoints(self, endpoints):
        """The commands update the context of a secured cluster themselves."""
        if self.is_secured:
            self.env["METACTL_CONTEXT"] = str(self.home / "secure/users/admin/context.toml")
        else:
            self.env["METACTL_ENDPOINTS"] = ",".join(endpoints)

    def start(self):
        if self.is_secured:
            run(self.home / "bin/metactl", "cluster", "init", "--secrets-dir", self.root / "etc/secrets", "--data-dir", self.root / "data",
                env=self.env)
        if not self.is_systemd:
            run(self.home / "bin/start-cluster.sh", env=self.env)
            return
        for number, address in enumerate(FIRST, 1):
            for role in ROLES:
                self.configure_unit(address, role, f"{role}-{number}")
            self.machines.ssh(address, "; ".join(f"systemctl start metastore-{role}" for role in ROLES))
        until("the cluster has formed", lambda: self.attempt("node", "list").stdout.count("alive") == 6)

    def configure_unit(self, address, role, name):
        etc, data = self.machines.disk(address) / "etc", self.root / "data" / name
        etc.mkdir(exist_ok=True)
        if self.is_secured:
            shutil.copytree(self.home / "secure/processes" / name, etc / "secrets" / name)
            (etc / f"{role}.toml").symlink_to(f"secrets/{name}/config.toml")
            with open(etc / f"{role}.toml", "a") as config:
                config.write(toml(self.settings[role]) if role == "jobmaster" else "")
            return
        client = {"store.endpoints": [f"{host}:2379" for host in FIRST], "work-dir": str(data / "work")}
        own = {
            "replica": {"data-dir": str(data), "listen.client": f"{address}:2379", "listen.peer": f"{address}:2380",
                        "cluster.initial": [f"replica-{number}={host}:2380" for number, host in enumerate(FIRST, 1)]},
            "dispatcher": client | {"listen.rest": f"{address}:8081", "web.tmpdir": str(data / "upload")},
            "jobmaster": client | {"listen.node": f"{address}:8092"},
        }
        (etc / f"{role}.toml").write_text(toml({"node.name": name} | own[role] | self.settings[role]))

    def command(self, *words):
        return [str(word) for word in (self.metactl, "--command-timeout", "30s", *words)]

    def attempt(self, *words):
        return subprocess.run(self.command(*words), env=self.env, capture_output=True, text=True, timeout=600, check=False)

    def json(self, *words):
        return json.loads(run(*self.command("-o", "json", *words), env=self.env))

    def replicas(self):
        """The hosts of the voters, and that of the leader."""
        rows = self.json("cluster", "status")["replicas"]
        hosts = {row["name"]: row["address"].split("//")[-1].split(":")[0] for row in rows if row["state"] in ("leader", "follower")}
        return hosts, next(hosts[row["name"]] for row in rows if row["state"] == "leader")

    def servers(self, address):
        """The process id of each server on a host, and the checksum of the binary that it runs."""
        script = 'for pid in $(grep -lszxE "replica|dispatcher|jobmaster" /proc/[0-9]*/cmdline | cut -d / -f 3); do ' \
                 '[ "$(cat /proc/$pid/comm)" != metastored ] || echo $pid $(cksum < /proc/$pid/exe); done'
        return dict(line.split(" ", 1) for line in self.machines.ssh(address, script).splitlines())


def toml(settings):
    return "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
