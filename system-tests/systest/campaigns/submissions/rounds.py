"""The rounds of the campaign. Each starts a cluster of its own."""
import random
import signal
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from systest.campaigns.submissions.balancers import Balancer
from systest.campaigns.submissions.clients import GATE, Clients, submit_words, write_job
from systest.campaigns.submissions.cluster import Machine, ZonedCluster, attempt, holders, read_json, succeed
from systest.harness.checks import check, until
from systest.harness.processes import Command

# Nine nodes in three zones. Five of their machines have a replica, and three others a dispatcher.
WIDE = [
    Machine(zone, (f"jobmaster-{number}", *beside))
    for number, (zone, beside) in enumerate([
        ("a", ["replica-1"]), ("a", ["replica-2"]), ("a", ["dispatcher-1"]),
        ("b", ["replica-3"]), ("b", ["replica-4"]), ("b", ["dispatcher-2"]),
        ("c", ["replica-5"]), ("c", []), ("c", ["dispatcher-3"]),
    ], 1)
]
SMALL = [
    Machine("a", ("replica-1", "dispatcher-1", "jobmaster-1")),
    Machine("b", ("replica-2", "dispatcher-2", "jobmaster-2")),
    Machine("c", ("replica-3", "jobmaster-3")),
]


@dataclass
class Setting:
    stack: ExitStack
    scratch: Path
    binaries: Path
    chance: random.Random
    # The binaries of the release to upgrade from.
    earlier: Path | None
    # An installation of Flink.
    flink: Path | None

    def start(self, machines: list[Machine], binaries: Path | None = None) -> ZonedCluster:
        cluster = ZonedCluster(binaries or self.binaries, self.scratch, machines)
        self.stack.callback(cluster.turn_off)
        cluster.start()
        return cluster


def lose_zone(setting: Setting) -> None:
    cluster, clients = start_wide(setting)
    with clients.submitting():
        clients.await_more(30)
        zone = setting.chance.choice("abc")
        lose(cluster, clients, [machine for machine in WIDE if machine.zone == zone])
    verify_copies(clients)
    clients.verify()


def lose_two_hosts(setting: Setting) -> None:
    """Both hosts hold the JAR of a waiting run."""
    cluster, clients = start_wide(setting)
    with clients.submitting():
        clients.await_more(30)
        jar = read_json(clients.metactl, "run", "describe", "run-0")["submission"]["program"]
        nodes = setting.chance.sample(holders(read_json(clients.metactl, "icp", "status", jar)), 2)
        lose(cluster, clients, [machine for machine in WIDE if machine.processes[0] in nodes])
    verify_copies(clients)
    clients.verify()


def start_wide(setting: Setting) -> tuple[ZonedCluster, Clients]:
    cluster = setting.start(WIDE)
    balancer = Balancer(setting.stack, "haproxy", cluster)
    return cluster, Clients(cluster, balancer.client(cluster.create_token("ada", "submitter")))


def lose(cluster: ZonedCluster, clients: Clients, machines: list[Machine]) -> None:
    print(f"losing {[name for machine in machines for name in machine.processes]}", flush=True)
    cluster.lose(machines)
    clients.await_more(30)


def verify_copies(clients: Clients) -> None:
    def are_replaced() -> bool:
        packages = [package for package in read_json(clients.metactl, "icp", "list") if package["status"] not in ("REMOVING", "PURGING")]
        return all(package["status"] == "READY" and package["copies"] >= 4 for package in packages)

    until("every JAR and file has four copies again", are_replaced, within=240, every=10)
    print("ok: the lost copies are replaced", flush=True)


def restart_behind(program: str, setting: Setting) -> None:
    cluster = setting.start(SMALL)
    balancer, token = Balancer(setting.stack, program, cluster), cluster.create_token("ada", "submitter")
    clients = Clients(cluster, balancer.client(token))
    with clients.submitting():
        for number in (signal.SIGTERM, signal.SIGKILL) * 2:
            for name in cluster.named("dispatcher"):
                clients.await_more(6)
                cluster.hosts[name].restart(number)
                until(f"{name} is ready", lambda name=name: is_ready(cluster, name))
        silent = cluster.hosts["dispatcher-1"]
        silent.send(signal.SIGSTOP)
        # nsenter stops with its child, and continues it when it is continued itself.
        setting.stack.callback(silent.process.send_signal, signal.SIGCONT)
        clients.await_more(12)
    silent.process.send_signal(signal.SIGCONT)
    clients.verify()

    succeed([*clients.metactl, *submit_words(cluster, "service-1", waits=False)])
    until("the service runs", lambda: cluster.started_jobs("service-1"))
    for name in cluster.named("replica")[1:]:
        cluster.hosts[name].stop(signal.SIGKILL)
    until("no dispatcher is ready", lambda: not any(is_ready(cluster, name) for name in cluster.named("dispatcher")), every=1)
    # The balancer's checks have failed after this time.
    time.sleep(20)
    pages = [balancer.get("/ui/runs", token) for _ in range(4)]
    check("the console is reachable in an outage", all(status == 200 and "service-1" in page for status, page in pages), pages)
    status = attempt([*clients.metactl, "run", "status", "service-1"])
    check("metactl shows the last known status", "trigger: service-1" in status.stdout and "the store is unavailable" in status.stderr, status)


def is_ready(cluster: ZonedCluster, name: str) -> bool:
    url = f"https://{cluster.addresses[name]}:8081/readyz"
    return attempt([cluster.metactl, "cluster", "probe", "--trust", cluster.ca, url]).returncode == 0


def upgrade(setting: Setting) -> None:
    """The earlier release runs a deployment with a file, and acknowledges a run that waits."""
    if setting.earlier is None:
        raise SystemExit("the round upgrade needs --earlier")
    cluster = setting.start(WIDE, setting.earlier)
    balancer, token = Balancer(setting.stack, "haproxy", cluster), cluster.create_token("ada", "submitter")
    old, new = balancer.client(token), balancer.client(token, setting.binaries / "metactl")
    file = write_job(cluster, "service") / "service.yaml"
    file.write_text("name: service\nrun: {engine: process, jar: job.jar, files: [name.txt], args: [service]}\n")
    succeed([*old, "deployment", "apply", "-f", file, "--wait"])
    succeed([*old, *submit_words(cluster, "before", waits=True)])

    for name in cluster.named("replica") + cluster.named("dispatcher") + cluster.named("jobmaster"):
        host = cluster.hosts[name]
        host.command[0] = setting.binaries / "metastored"
        host.restart(signal.SIGTERM if name.startswith("replica") else signal.SIGUSR2)
        cluster.await_processes()
        if name in ("dispatcher-1", "dispatcher-3", "jobmaster-4"):
            for client, metactl in (("old", old), ("new", new)):
                succeed([*metactl, *submit_words(cluster, f"{client}-beside-{name}", waits=False)])

    for metactl in (old, new):
        repeated = succeed([*metactl, *submit_words(cluster, "before", waits=True)])
        check("the earlier run is repeated", "is a replay" in repeated.stderr, repeated)
        succeed([*metactl, "apply", "-f", file, "--dry-run", "--exit-code"])
        succeed([*metactl, "deployment", "apply", "-f", file, "--wait"])
    known = package_ids(new)
    succeed([*old, *submit_words(cluster, "after", waits=True)])
    copies = [len(read_json(new, "icp", "status", package)["nodes"]) for package in package_ids(new) - known]
    check("the earlier metactl's JAR and file follow the rule", len(copies) == 2 and all(3 <= count <= 4 for count in copies), copies)
    verify_copies(Clients(cluster, new))
    succeed([*new, "secret", "put", GATE], "open")
    for job in read_json(new, "job", "list", "--limit", "0"):
        if "service" not in job["trigger"]:
            succeed([*new, "run", "wait", job["trigger"]])
    check("the deployment has not restarted", len(cluster.started_jobs("service")) == 1, cluster.started_jobs("service"))


def package_ids(metactl: Command) -> set[str]:
    return {f"{package['name']}:{package['version']}" for package in read_json(metactl, "icp", "list")}
