"""Upgrades a secured cluster of the latest release to this version's package in stages, while it runs jobs, and rolls it back once.

Each mixed stage is held for longer than a lease, and then checked. Three hosts run a replica, a dispatcher and a node each.
Two more run only a node, so that one can be cut off without disturbing the other jobs.
"""
import argparse
import shutil
import time
from functools import partial
from pathlib import Path

from systest.campaigns.operations.batch import DailySchedule, WaitingRun, create_package
from systest.campaigns.operations.installation import Client, layout_flags, toml
from systest.campaigns.operations.machines import ADDRESSES, ADMIN, DISPATCHERS, FIRST, OLD, ROLES, Machines, mounts_of, until_on_hosts
from systest.campaigns.operations.packaged import MOUNT, package_file
from systest.campaigns.operations.people import People
from systest.campaigns.operations.workloads import ON_HOSTS, Application, Schedule, Service, attempts_of, build_jars
from systest.harness.checks import check, check_quietly

SPARE = ADDRESSES[3:5]
STATE = "/mnt/shared/flink"
NODES = {
    host: {"node.labels": [f"pool={pool}", f"host={host}"], "node.slots": 8, "node.memory": "16GiB", "job.sandbox.write-paths": [ON_HOSTS]}
    for pool, hosts in (("main", FIRST), ("spare", SPARE)) for host in hosts
}
# Two jobs with these flags do not fit beside each other.
MOST_OF_ONE_NODE = ("--require", f"host={FIRST[2]}", "--memory", "9GiB")
# At 15 s for a day, the backfill outlasts the upgrade.
BACKFILL_DAYS = 100
# The host of each process.
HOSTS = {f"{role}-{number}": host for role in ROLES for number, host in enumerate(NODES if role == "jobmaster" else FIRST, 1)}
# The leases of nodes and JobManagers last 15 s.
HOLD_SECONDS = 20
AUTOSCALE = {"max-parallelism": 2, "window": "30s"}
# The optional settings, which a process of one version could drop when it rewrites the other's record. None causes a restart here.
SETTINGS = {
    "savepoint_format": "native", "restore_timeout": "2h", "prune_state_after": "1d", "stall_timeout": "15m",
    "restart_after_stall": "30m", "start_early": False,
}


def old_package_file(machines: Machines) -> str:
    return machines.on(ADMIN, "ls /srv/old/*.deb")


def install_package(machines: Machines) -> tuple[Client, str]:
    """Follows the manual's page on installing. Returns the administrator and the cluster directory."""
    admin, directory = Client(machines, "metactl"), "/home/admin/.local/share/metastore/cluster"
    package = old_package_file(machines)
    machines.on(ADMIN, f"sudo apt-get install --yes {package}; metactl cluster init {layout_flags(NODES)}")
    for number, settings in enumerate(NODES.values(), 1):
        machines.on(ADMIN, f'echo "$1" >> {directory}/processes/jobmaster-{number}/config.toml', toml(settings))
    # Flink's opt/ and plugins/ would double the time of the installation.
    machines.on(ADMIN, "mkdir flink; ln -s /srv/flink/{bin,conf,lib} flink")
    admin.run("cluster", "install", package, "--flink", "flink", "--flink-state-dir", STATE)
    return admin, directory


class UpgradeCampaign:
    """The cluster of the latest release, with its jobs."""

    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.upgraded: set[str] = set()
        self.admin, self.directory = install_package(machines)
        status = self.admin.run("cluster", "status", "--check")
        check("the earlier release runs as a secured cluster", "security: secured" in status, status)
        self.of_old_release = machines.lines_of_processes()
        self.start_jobs()
        self.settle()

    def start_jobs(self) -> None:
        self.people = People(self.admin, self.directory)
        self.ledger = Application(self.people.member, "ledger", "main")
        self.ledger.apply("v1")
        self.scaled = Application(self.admin, "scaled", "main")
        self.scaled.apply("wide-1", autoscale=AUTOSCALE, **SETTINGS)
        self.service = Service(self.admin, "service", "main", *MOST_OF_ONE_NODE)
        self.fenced = Service(self.admin, "fenced", "spare")
        self.applications = [self.ledger, self.scaled]

        create_package(self.admin)
        self.waiting = WaitingRun(self.admin, *MOST_OF_ONE_NODE)
        self.long_backfill = DailySchedule(self.admin, "long", "main")
        self.short_backfills = DailySchedule(self.admin, "short", "main")
        self.short_backfills.starts.hurry()

    def settle(self) -> None:
        """Waits until every job runs, and notes the state that the upgrade must keep."""
        for application in self.applications:
            application.await_running()
        self.scaled.ok("deployment", "scale", self.scaled.name, "2", "--wait")
        self.scaled.checkpoints_again()
        self.schedule = Schedule(self.admin, f"{OLD}/examples/hello.jar", "main")
        self.long_backfill.backfill(BACKFILL_DAYS)
        self.jobs = [*(job for application in self.applications for job in application.jobs()), self.service.job]
        self.before, self.settings = self.observe(), self.read_settings(DISPATCHERS[0])
        policy = self.scaled.describe()["policy"]
        check("the deployment has every optional setting", all(policy[key.replace("_", "-")] is not None for key in ["autoscale", *SETTINGS]), policy)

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

    def only_at(self, url: str) -> list[str]:
        """Returns the flags with which the administrator uses one dispatcher."""
        return ["--context", f"{self.directory}/users/admin/context.toml", "--dispatcher", url]

    def read_settings(self, url: str) -> list[object]:
        """Returns the settings, the run and the team of each deployment and of the schedule, as one dispatcher reports them."""
        subjects = [*(("deployment", application.name) for application in self.applications), ("schedule", Schedule.NAME)]
        described = [self.admin.json(*self.only_at(url), kind, "describe", name) for kind, name in subjects]
        return [(details["policy"], details["run"], details.get("team")) for details in described]

    def check_settings(self) -> None:
        """Each dispatcher rewrites a deployment's record by taking a savepoint, and the next one reads it."""
        for writer, reader in zip(DISPATCHERS, [*DISPATCHERS[1:], DISPATCHERS[0]]):
            self.admin.run(*self.only_at(writer), "deployment", "savepoint", self.scaled.name)
            found = self.read_settings(reader)
            check_quietly(f"{reader} reads the settings that {writer} has written", found == self.settings, (self.settings, found))
        scaling = self.scaled.describe()["scaling"]
        check("no setting is lost, and the autoscaled deployment has kept its slots", scaling["slots"] == 2, scaling)

    def check_batch_work(self) -> None:
        """Every dispatcher, of either version, must know the waiting run and accept a backfill."""
        for url in DISPATCHERS:
            self.waiting.check(self.only_at(url))
            self.short_backfills.backfill(1, "--wait", *self.only_at(url))
        self.short_backfills.check_complete()
        self.long_backfill.check_progress()

    def end_batch_work(self) -> None:
        backfill = self.long_backfill
        check("the upgrade has happened in the middle of a backfill", len(backfill.backfilled_days()) < BACKFILL_DAYS)
        backfill.starts.hurry()
        backfill.check_complete()

        self.admin.run("run", "cancel", self.service.name)
        self.waiting.end()

    def upgrade(self, *names: str) -> None:
        """Upgrades these processes, or else all others."""
        print(f"== upgrade {', '.join(names) or 'the other processes'}", flush=True)
        self.admin.run("cluster", "upgrade", package_file(self.machines), *names)
        self.upgraded |= set(names or HOSTS)
        self.check_binaries()

    def roll_back(self) -> None:
        print("== roll back", flush=True)
        self.admin.run("cluster", "upgrade", old_package_file(self.machines), *sorted(self.upgraded))
        self.upgraded.clear()
        self.check_binaries()
        self.of_old_release += self.machines.lines_of_processes()

    def check_binaries(self) -> None:
        """Begins a stage: checks which binary each process runs."""
        self.stage_began = time.monotonic()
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
        self.check_settings()
        self.people.check(self.ledger.name, self.jobs[0], self.scaled.name)
        for url in DISPATCHERS:
            top = partial(self.people.member.run, "--dispatcher", url, "deployment", "top", self.scaled.name)
            until_on_hosts(f"{url} has a node's sample of the job", lambda top=top: "Filter" in top(), every=1)
        self.schedule.check()
        self.check_batch_work()
        time.sleep(max(0, self.stage_began + HOLD_SECONDS - time.monotonic()))
        self.service.await_beats()
        self.fenced.await_beats()
        for application in self.applications:
            application.checkpoints_again()
            application.check_recoveries()
        now = self.observe()
        check("no job has restarted", now == self.before, (self.before, now))

    def roll(self) -> None:
        """The replicas go first, as the manual requires."""
        self.machines.on(ADMIN, f"sudo apt-get install --yes --reinstall {package_file(self.machines)}")
        first_node = attempts_of(self.admin, self.jobs[0])[-1]
        idle = next(name for name, host in HOSTS.items() if host in SPARE and name != self.fenced.node())

        self.upgrade("replica-1")
        self.admin.run("move-leader", "replica-1")
        self.hold()

        self.upgrade("replica-2", "replica-3", "dispatcher-1", first_node, idle)
        self.fence("the earlier release")
        self.fence("this version")
        self.hold()

        self.roll_back()
        self.hold()

        self.upgrade(*(name for name in HOSTS if not name.startswith("jobmaster")))
        self.fence("the earlier release")
        self.hold()

        attempts = attempts_of(self.admin, self.fenced.job)
        self.upgrade()
        self.hold()
        check("the job of an upgraded node has stayed", attempts_of(self.admin, self.fenced.job) == attempts)

    def use_the_new_version(self) -> None:
        print("== after the upgrade", flush=True)
        self.schedule.end()
        self.end_batch_work()
        shrinking = AUTOSCALE | {"scale-down-after": "30s"}
        scaled = self.scaled
        scaled.apply("wide-1", autoscale=shrinking)
        self.ledger.check_upgrade("v2")
        until_on_hosts("the autoscaler has removed a TaskManager", lambda: len(scaled.jobs()) == 2, every=2)
        scaled.checkpoints_again()
        scaled.check_recoveries()
        check("the autoscaler has shrunk the earlier release's job in place", scaled.jobs()[0] in self.jobs, scaled.jobs())
        scaled.check_upgrade("wide-2", autoscale=shrinking)
        self.people.check(self.ledger.name, self.ledger.jobs()[0], scaled.name)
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
    parser.add_argument("--flink", type=Path, required=True, help="installation of Flink")
    args = parser.parse_args()
    scratch = args.scratch.resolve() / "hosts"
    shutil.rmtree(scratch, ignore_errors=True)
    with Machines(scratch, mounts_of(args.release, args.old, args.flink)) as machines:
        machines.boot(*NODES)
        for host in NODES:
            machines.on(host, MOUNT)
        build_jars(machines, args.flink)
        campaign = UpgradeCampaign(machines)
        campaign.roll()
        campaign.use_the_new_version()
        campaign.check_logs()
    # The logs of a failed campaign stay.
    shutil.rmtree(scratch, ignore_errors=True)


if __name__ == "__main__":
    main()
