"""Upgrades a secured cluster of an earlier release to this version's package in stages, while it runs jobs.

Each mixed stage is held for longer than a lease, and then checked. Three hosts run a replica, a dispatcher and a node each.
Two more run only a node, so that one can be cut off without disturbing the other jobs.
"""
import argparse
import shutil
import time
from functools import partial
from itertools import pairwise
from pathlib import Path

from systest.campaigns.operations.installation import Client, InstalledCluster, layout_flags, toml
from systest.campaigns.operations.machines import ADDRESSES, ADMIN, DISPATCHERS, FIRST, OLD, ROLES, Machines, mounts_of, until_on_hosts
from systest.campaigns.operations.packaged import MOUNT, package_file
from systest.campaigns.operations.people import People
from systest.campaigns.operations.workloads import ON_HOSTS, Application, Schedule, Service, attempts_of, build_jars
from systest.harness.checks import check, skip

SPARE = ADDRESSES[3:5]
STATE = "/mnt/shared/flink"
NODES = {
    host: {"node.labels": [f"pool={pool}"], "node.slots": 8, "node.memory": "16GiB", "job.sandbox.write-paths": [ON_HOSTS]}
    for pool, hosts in (("main", FIRST), ("spare", SPARE)) for host in hosts
}
# The host of each process.
HOSTS = {f"{role}-{number}": host for role in ROLES for number, host in enumerate(NODES if role == "jobmaster" else FIRST, 1)}
# The leases of nodes and JobManagers last 15 s.
HOLD_SECONDS = 20
AUTOSCALE = {"max-parallelism": 2, "window": "30s"}


def install_package(machines: Machines) -> tuple[Client, str]:
    """Follows the manual's page on installing. Returns the administrator and the cluster directory."""
    admin, directory = Client(machines, "metactl"), "/home/admin/.local/share/metastore/cluster"
    package = machines.on(ADMIN, "ls /srv/old/*.deb")
    machines.on(ADMIN, f"sudo apt-get install --yes {package}; metactl cluster init {layout_flags(NODES)}")
    for number, settings in enumerate(NODES.values(), 1):
        machines.on(ADMIN, f'echo "$1" >> {directory}/processes/jobmaster-{number}/config.toml', toml(settings))
    # Flink's opt/ and plugins/ would double the time of the installation.
    machines.on(ADMIN, "mkdir flink; ln -s /srv/flink/{bin,conf,lib} flink")
    admin.run("cluster", "install", package, "--flink", "flink", "--flink-state-dir", STATE)
    return admin, directory


def install_archive(machines: Machines) -> InstalledCluster:
    """Follows the manual of the releases before the package."""
    machines.on(FIRST[0], f"install -d -m 777 {STATE}")
    for host in FIRST:
        machines.on(host, f"mkdir /opt/flink; cp -R /srv/flink/{{bin,conf,lib}} /opt/flink; {OLD}/integrations/flink-ha/install.sh /opt/flink")
    flink = {"engine.flink.home": "/opt/flink", "engine.flink.state-dir": STATE}
    cluster = InstalledCluster(machines, OLD, is_secured=True, is_systemd=True, nodes=NODES | {host: NODES[host] | flink for host in FIRST})
    cluster.metactl = f"{cluster.home}/bin/metactl"
    return cluster


class UpgradeCampaign:
    """The cluster of a release that has `features`, with its jobs."""

    def __init__(self, machines: Machines, features: list[str]) -> None:
        self.machines, self.features = machines, features
        self.upgraded: set[str] = set()
        if self.has("package", "cluster install (the archive and its units are installed by hand)"):
            self.admin, self.directory = install_package(machines)
            self.flags: list[str] = []
        else:
            self.admin = cluster = install_archive(machines)
            self.directory, self.flags = cluster.directory, cluster.flags
        status = self.admin.run("cluster", "status", "--check")
        check("the earlier release runs as a secured cluster", "security: secured" in status, status)
        self.of_old_release = machines.lines_of_processes()
        self.start_jobs()
        self.settle()

    def has(self, feature: str, needed_for: str) -> bool:
        if feature not in self.features:
            skip(needed_for, f"the earlier release lacks the feature {feature}")
        return feature in self.features

    def start_jobs(self) -> None:
        self.people = People(self.admin, self.directory) if self.has("teams", "the private team and the sessions") else None
        self.ledger = Application(self.people.member if self.people else self.admin, "ledger", "main")
        self.ledger.apply("v1")
        self.scaled = Application(self.admin, "scaled", "main") if self.has("autoscaling", "the autoscaled deployment") else None
        if self.scaled:
            self.scaled.apply("wide-1", autoscale=AUTOSCALE)
        self.service, self.fenced = Service(self.admin, "service", "main"), Service(self.admin, "fenced", "spare")
        self.applications = [application for application in (self.ledger, self.scaled) if application]

    def settle(self) -> None:
        """Waits until every job runs, and notes the state that the upgrade must keep."""
        for application in self.applications:
            application.await_running()
        if self.scaled:
            self.scaled.ok("deployment", "scale", self.scaled.name, "2", "--wait")
            self.scaled.checkpoints_again()
        self.schedule = Schedule(self.admin, f"{OLD}/examples/hello.jar", "main")
        self.keeps_jobs = self.has("reattach", "jobs that outlive their node's process (they must move with their state instead)")
        self.jobs = [*(job for application in self.applications for job in application.jobs()), self.service.job]
        self.before = self.observe()

    def observe(self) -> dict[str, object]:
        """Returns what a restart of a job would change."""
        jvms = 'for pid in $(pgrep -x java || true); do ! grep -qszxE "JOB_ID=($1)" /proc/$pid/environ || echo $pid; done'
        pids = [(host, pid) for host in FIRST for pid in self.machines.on(host, jvms, "|".join(self.jobs)).split()]
        check(f"each of the {len(self.jobs)} jobs has its JVM", len(pids) == len(self.jobs), pids)
        return {
            "processes": pids,
            "attempts": [attempts_of(self.admin, job) for job in self.jobs],
            "starts of tasks": [application.starts() for application in self.applications],
        }

    def upgrade(self, *names: str) -> None:
        """Upgrades these processes, or else all others, and checks which binary each process runs."""
        print(f"== upgrade {', '.join(names) or 'the other processes'}", flush=True)
        self.admin.run("cluster", "upgrade", package_file(self.machines), *names, *self.flags)
        self.upgraded_at = time.monotonic()
        self.upgraded |= set(names or HOSTS)
        new = self.machines.on(ADMIN, "cksum < /usr/bin/metastored")
        script = 'cksum < /proc/$(systemctl show --value -p MainPID "metastore-$1")/exe'
        found = {name for name, host in HOSTS.items() if self.machines.on(host, script, name.split("-")[0]) == new}
        check(f"{len(found)} of {len(HOSTS)} processes run this version", found == self.upgraded, found)

    def fence(self, expected: str) -> None:
        """Cuts off the node of the fenced service, whose release must be `expected`."""
        node, attempt = self.fenced.node(), self.fenced.beats()[-1]
        found = "this version" if node in self.upgraded else "the earlier release"
        check(f"{node} runs {expected}, and is cut off", found == expected, found)
        with self.machines.cut_off(HOSTS[node]):
            until_on_hosts("the next attempt runs", lambda: self.fenced.beats()[-1] > attempt)
            self.fenced.await_beats()
        until_on_hosts("the node is back", lambda: self.admin.attempt("node", "list").stdout.count("alive") == len(FIRST) + len(NODES), every=1)
        check("its job has moved once, and the attempts did not overlap", self.fenced.beats()[-1] == attempt + 1, self.fenced.file)

    def hold(self) -> None:
        """Uses the cluster in its present stage, and checks every job once the stage has lasted long enough."""
        for application in self.applications:
            application.checkpoints_again(within=180)
        self.ledger.ok("deployment", "savepoint", self.ledger.name)
        if self.people and self.scaled:
            self.people.check(self.ledger.name, self.jobs[0], self.scaled.name)
            for url in DISPATCHERS:
                top = partial(self.people.member.run, "--dispatcher", url, "deployment", "top", self.scaled.name)
                until_on_hosts(f"{url} has a node's sample of the job", lambda top=top: "Filter" in top(), every=1)
        self.schedule.check()
        time.sleep(max(0, self.upgraded_at + HOLD_SECONDS - time.monotonic()))
        self.service.await_beats()
        self.fenced.await_beats()
        for application in self.applications:
            application.checkpoints_again()
            application.check_recoveries()
        if self.keeps_jobs or not any(HOSTS[name] in FIRST for name in self.upgraded if name.startswith("jobmaster")):
            now = self.observe()
            check("no job has restarted", now == self.before, (self.before, now))
        else:
            self.check_moves()

    def check_moves(self) -> None:
        """A drained job prefers an upgraded node, so it moves twice only if it was on the first node to be upgraded."""
        check("the deployment has kept its jobs and its state", self.ledger.jobs() == self.jobs[:-1], self.ledger.jobs())
        for job in self.jobs:
            nodes = attempts_of(self.admin, job)
            moves, allowed = sum(one != other for one, other in pairwise(nodes)), 2 if nodes[0] == self.first_node else 1
            check(f"job {job} has made {moves} of at most {allowed} moves", moves <= allowed, nodes)

    def roll(self) -> None:
        """The replicas go first, as the manual requires."""
        self.machines.on(ADMIN, f"sudo apt-get install --yes --reinstall {package_file(self.machines)}")
        self.admin.metactl = "metactl"
        self.first_node = attempts_of(self.admin, self.jobs[0])[-1]
        idle = next(name for name, host in HOSTS.items() if host in SPARE and name != self.fenced.node())

        self.upgrade("replica-1")
        self.admin.run("move-leader", "replica-1")
        self.hold()

        self.upgrade("replica-2", "replica-3", "dispatcher-1", self.first_node, idle)
        self.fence("the earlier release")
        self.fence("this version")
        self.hold()

        self.upgrade("dispatcher-2", "dispatcher-3")
        self.fence("the earlier release")
        self.hold()

        attempts = attempts_of(self.admin, self.fenced.job)
        self.upgrade()
        self.hold()
        check("the job of an upgraded node has stayed", attempts_of(self.admin, self.fenced.job) == attempts)

    def use_the_new_version(self) -> None:
        print("== after the upgrade", flush=True)
        self.schedule.end()
        shrinking = AUTOSCALE | {"scale-down-after": "30s"}
        if self.scaled:
            scaling = self.scaled.describe()["scaling"]
            check("the autoscaled deployment has kept its slots", scaling["slots"] == 2, scaling)
            self.scaled.apply("wide-1", autoscale=shrinking)
        self.ledger.check_upgrade("v2")
        if scaled := self.scaled:
            until_on_hosts("the autoscaler has removed a TaskManager", lambda: len(scaled.jobs()) == 2, every=2)
            scaled.checkpoints_again()
            scaled.check_recoveries()
            check("the autoscaler has shrunk the earlier release's job in place", scaled.jobs()[0] in self.jobs, scaled.jobs())
            scaled.check_upgrade("wide-2", autoscale=shrinking)
        if self.people and self.scaled:
            self.people.check(self.ledger.name, self.ledger.jobs()[0], self.scaled.name)
        for command in (("cluster", "status", "--check"), ("doctor",)):
            done = self.admin.attempt(*command)
            check(f"{' '.join(command)} finds no problem", done.returncode == 0, done.stdout + done.stderr)

    def check_logs(self) -> None:
        """Leaves out the faults of the earlier release's own processes. A denial on purpose then shows that the check works."""
        self.machines.check_own_faults(self.of_old_release)
        known, files = len(self.machines.faults_so_far()), f"{self.directory}/processes/jobmaster-1"
        as_node = ("--context", "", "--cacert", f"{files}/ca.crt", "--cert", f"{files}/tls.crt", "--key", f"{files}/tls.key")
        denied = self.admin.attempt(*as_node, "--endpoints", f"https://{FIRST[0]}:2379", "put", "/team/of-a-node", "{}")
        check("the journals show a request that a node is denied", denied.returncode and len(self.machines.faults_so_far()) > known, denied)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scratch", type=Path)
    parser.add_argument("--release", type=Path, required=True, help="directory with the package, and the unpacked archive in archive/")
    parser.add_argument("--old", type=Path, required=True, help="the same directory of the earlier release")
    parser.add_argument("--old-features", nargs="+", required=True, help="its features, as xtask/src/releases.rs lists them")
    parser.add_argument("--flink", type=Path, required=True, help="installation of Flink")
    args = parser.parse_args()
    scratch = args.scratch.resolve() / "hosts"
    shutil.rmtree(scratch, ignore_errors=True)
    with Machines(scratch, mounts_of(args.release, args.old, args.flink)) as machines:
        machines.boot(*NODES)
        for host in NODES:
            machines.on(host, MOUNT)
        build_jars(machines, args.flink)
        campaign = UpgradeCampaign(machines, args.old_features)
        campaign.roll()
        campaign.use_the_new_version()
        campaign.check_logs()
    # The logs of a failed campaign stay.
    shutil.rmtree(scratch, ignore_errors=True)


if __name__ == "__main__":
    main()
