"""Gives the processes of a secured cluster wrong clocks, while a stateful Flink application is upgraded, suspended and failed over.

Each step shifts one clock or all, just before or during its action, checks the cluster, and corrects the clock. A schedule, jobs
with time limits and a service run beside the application. A failed check is printed at once, and the campaign goes on for as long
as the application does. The logs stay in DIR/round/cluster.
"""
import argparse
import json
import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from systest.campaigns.flink.clocks.reports import Dates, check_metric, check_named
from systest.campaigns.flink.clocks.steps import ACTIONS, ROLES, STEPS, Step
from systest.campaigns.flink.clocks.workloads import TOLERANCE, Schedule, Service, TimeLimits
from systest.campaigns.flink.recovery import Configuration, Round, Run
from systest.harness.checks import check_quietly, until
from systest.harness.clocks import JOB_OFFSETS, Clocks
from systest.harness.flink import build_job
from systest.harness.paths import JOB_SOURCES
from systest.harness.processes import Command
from systest.harness.testbed import Testbed

REPLICAS = ["replica-1", "replica-2", "replica-3"]
# These get the wrong clocks and the kills. The third dispatcher keeps the majority's time, and may be of an earlier release.
DISPATCHERS = ["dispatcher-1", "dispatcher-2"]
THIRD_DISPATCHER = "dispatcher-3"
NODES = ["jobmaster-1", "jobmaster-2"]
NAMES = [*REPLICAS, *DISPATCHERS, THIRD_DISPATCHER, *NODES]
CONFIGURATION = Configuration("application", "on", "default", "savepoint", "default", "file", steps="")
# Two cores must start four JVMs of Flink in each step.
QUICK_JVMS = {f"env.java.opts.{process}": "-XX:TieredStopAtLevel=1" for process in ("jobmanager", "taskmanager")}
SAVEPOINT_SECONDS = 4


class Application(Round):
    """The deployment of the campaign `recovery`, with periodic savepoints."""

    def write(self, run: Run, more: dict[str, object] | None = None, **policy: object) -> Command:
        return super().write(run, more, savepoint_interval=f"{SAVEPOINT_SECONDS}s", **policy)

    def upgrade_during(self, fault: Callable[[], None]) -> None:
        starts = len(self.tally.starts())
        self.run = replace(self.run, version=f"wide-{starts + 1}")
        command = self.write(self.run)
        self.tally.ok(*command[:-1])
        time.sleep(self.rng.random() * 5)
        fault()
        self.tally.ok(*command)
        self.check_handover(starts)

    def suspend(self) -> None:
        starts = len(self.tally.starts())
        self.tally.ok("deployment", "suspend", self.tally.name, "--wait")
        self.tally.ok("deployment", "resume", self.tally.name, "--wait")
        self.check_handover(starts)

    def node(self) -> str:
        """Returns the node of the JobManager."""
        job = json.loads(self.tally.ok("-o", "json", "job", "describe", self.tally.describe()["job"]))
        return str(job["history"]["attempts"][-1]["node"])

    def savepoints(self) -> set[Path]:
        return set(self.testbed.state.glob("deployments/*/savepoints/*/_metadata"))

    def check_savepoints(self) -> None:
        known = self.savepoints()
        until("periodic savepoints go on", lambda: self.savepoints() - known, within=SAVEPOINT_SECONDS + 15)

    def check_health(self) -> None:
        """Kills cause the problem `restarts`, and may fail one periodic savepoint. Any other problem would come from a clock."""
        def is_resolved() -> bool:
            problems = [problem for problem in self.tally.describe()["problems"] if problem["kind"] != "restarts"]
            check_quietly("the deployment has no problem", all(problem["kind"] == "failing-savepoints" for problem in problems), problems)
            return not problems

        until("a periodic savepoint succeeds", is_resolved, within=SAVEPOINT_SECONDS + 15, every=1)


class Campaign:
    def __init__(self, stack: ExitStack, arguments: argparse.Namespace) -> None:
        earlier = {THIRD_DISPATCHER: arguments.earlier / "metastored"} if arguments.earlier else {}
        self.clocks = Clocks(arguments.dir / "clocks", arguments.metastored, NAMES, earlier)
        testbed = Testbed(stack, arguments.flink_home, self.clocks.metastored, arguments.dir / "round", more_flink=QUICK_JVMS,
                          more_node=self.clocks.settings | {"node.slots": "32"}, replicas=3, dispatchers=3, nodes=len(NODES))
        self.cluster, self.rng = testbed.cluster, random.Random(arguments.seed)
        tally, stamp = (build_job(testbed.home, self.cluster.shared, [JOB_SOURCES / f"{name}.java"]) for name in ("Tally", "Stamp"))
        self.application = Application(testbed, tally, CONFIGURATION, arguments.seed)
        self.admin = self.application.tally
        self.admin.ok(*self.application.write(self.application.run))
        self.application.runs_again(0)
        self.service = Service(self.cluster.admin_command, stamp)
        self.schedule = Schedule(self.admin, stamp, self.clocks)
        self.limits = TimeLimits(self.admin, stamp)
        self.dates = Dates(stack, self.cluster, self.clocks, ["/deployments/tally", "/deployments/service", f"/schedules/{Schedule.NAME}"])
        self.expected_starts = 1
        self.failed_launches: set[str] = set()
        self.failures: list[str] = []

    def verify(self, step: str, *checks: Callable[[], object]) -> None:
        """Runs the checks at once, because most of them wait, and records their failures."""
        with ThreadPoolExecutor(len(checks)) as pool:
            errors = [future.exception() for future in [pool.submit(check) for check in checks]]
        for error in filter(None, errors):
            if not isinstance(error, SystemExit):
                raise error
            self.failures.append(step)
            print(f"{step}: {error}", flush=True)

    def choose(self, role: str) -> str | None:
        """Returns the process that gets the wrong clock, unless all do."""
        match role:
            case "leader":
                return self.cluster.leader()
            case "follower":
                return self.rng.choice(sorted(set(REPLICAS) - {self.cluster.leader()}))
            case "dispatcher":
                return self.rng.choice(DISPATCHERS)
            case "node":
                return self.application.node()
        return None

    def play(self, step: Step) -> None:
        began, failures, savepoints = time.monotonic(), len(self.failures), len(self.application.savepoints())
        name = self.choose(step.role)
        node = name if name in NODES else self.rng.choice(NODES)
        print(f"step: {step.text}, on {name or 'all processes'} at {time.strftime('%T', time.gmtime())}", flush=True)
        # One job with a time limit runs through the shift, and one through the correction.
        self.limits.start(node)
        try:
            self.act(step, name)
        except SystemExit:
            self.verify(step.text, self.schedule.check_starts, self.dates.check)
            raise
        acted = time.monotonic()
        wrong = {name} if name and abs(step.seconds) > TOLERANCE else set()
        offset = step.seconds if name else 0
        self.verify(
            step.text, lambda: check_named(self.admin, NAMES, wrong), lambda: check_metric(self.cluster, name or node, offset),
            self.application.check_savepoints, lambda: self.check_limits(step, name, node), self.schedule.check_due_times,
        )
        if name:
            self.clocks.shift(name, 0)
        # The stop of the job takes one more, and the interval may start again with the next job.
        most = (time.monotonic() - began) / SAVEPOINT_SECONDS + 3
        taken = len(self.application.savepoints()) - savepoints
        self.verify(
            step.text, lambda: check_named(self.admin, NAMES, set()), self.check_application, self.schedule.check_starts, self.dates.check,
            self.check_launches, lambda: check_quietly("savepoints keep their interval", taken <= most, f"{taken} in one step"),
        )
        if len(self.failures) == failures:
            print(f"ok: {step.text}, in {time.monotonic() - began:.0f} s, of which the action took {acted - began:.0f} s", flush=True)

    def act(self, step: Step, name: str | None) -> None:
        """Takes the step's action, shifts the clock, and meanwhile gives the service a broken upgrade."""
        def shift() -> None:
            if name:
                self.clocks.shift(name, step.seconds)
            else:
                self.clocks.shift_all(step.seconds)

        def restart(victim: str) -> None:
            killed = self.cluster.kill(victim)
            if step.action == "restart":
                shift()
            self.cluster.start(killed)

        other_dispatcher = next(dispatcher for dispatcher in DISPATCHERS if dispatcher != name)
        actions: dict[str, Callable[[], None]] = {
            "upgrade": self.application.upgrade,
            "suspend": self.application.suspend,
            "kill-jobmanager": lambda: self.application.kill("jobmanager"),
            "kill-dispatcher": lambda: self.application.upgrade_during(lambda: restart(other_dispatcher)),
            "kill-leader": lambda: self.application.upgrade_during(lambda: restart("leader")),
            "restart": lambda: self.application.upgrade_during(lambda: restart(str(name))),
        }
        # Half of the shifts come just before the action, when no process has noticed them. The others interrupt its timeouts.
        # A suspension stops the job at once, so a later shift would miss the stop.
        delay = 0 if step.action == "suspend" else self.rng.choice([0, self.rng.random() * 4])
        if step.action != "restart" and not delay:
            shift()
        self.expected_starts += 1
        with ThreadPoolExecutor(2) as pool:
            action, upgrade = pool.submit(actions[step.action]), pool.submit(self.verify, step.text, self.service.check_broken_upgrade)
            if step.action != "restart" and delay:
                time.sleep(delay)
                shift()
        action.result()
        upgrade.result()

    def check_limits(self, step: Step, name: str | None, node: str) -> None:
        """Checks the jobs with time limits and starts another, whose clock shows that the shift has reached the node's jobs."""
        try:
            self.limits.check()
        finally:
            stamp = self.limits.start(node)
        expected = step.seconds if name == node and step.seconds in JOB_OFFSETS else 0
        offset = stamp.date - self.clocks.periods[-1].date(stamp.at)
        check_quietly(f"the clock of a job on {node} is {expected} s ahead", abs(offset - expected) < 1, offset)

    def check_application(self) -> None:
        expected, starts = self.expected_starts, self.admin.starts()
        self.expected_starts = len(starts)
        check_quietly("the job starts once in each step", len(starts) == expected, starts[expected - 2:])
        self.application.check_health()

    def check_launches(self) -> None:
        """A job that one node fails to start moves to the other, so only the logs show that."""
        lines = [line for node in NODES for line in (self.cluster.dir / f"{node}.log").read_text(errors="replace").splitlines()]
        failed = [line for line in lines if "failed to start main()" in line and line not in self.failed_launches]
        self.failed_launches.update(failed)
        check_quietly("each node starts its jobs", not failed, failed[:1])

    def end(self) -> None:
        """Checks that everything goes on after the last correction."""
        self.verify("end", self.limits.check, self.application.check_savepoints)
        self.verify("end", self.schedule.check_due_times, self.schedule.check_starts, self.check_application, self.dates.check)
        self.verify("end", self.schedule.end, self.admin.check_recoveries)
        until("the service runs", lambda: self.service.describe()["status"] == "RUNNING", every=1)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("flink_home", "metastored", "dir"):
        parser.add_argument(name, metavar=name.upper(), type=lambda text: Path(text).resolve())
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="selects the processes and the moments")
    parser.add_argument("--steps", nargs="+", type=Step.parse, default=STEPS, metavar="ROLE±OFFSET:ACTION",
                        help=f"the roles are {', '.join(ROLES)}, and the actions {', '.join(ACTIONS)}")
    parser.add_argument("--filter", default="", help="only the steps that contain this text")
    parser.add_argument("--no-skew", action="store_true", help="a control: the same steps with right clocks")
    parser.add_argument("--earlier", type=Path, metavar="DIR",
                        help="one dispatcher runs the metastored in DIR. Its clock must stay right, so no step shifts all clocks")
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    steps = [step for step in arguments.steps if arguments.filter in step.text and not (arguments.earlier and step.role == "all")]
    check_quietly("a step is selected", steps, arguments.filter)
    print(f"--seed {arguments.seed}", flush=True)
    with ExitStack() as stack:
        campaign = Campaign(stack, arguments)
        with campaign.admin.described_on_failure():
            for step in steps:
                campaign.play(replace(step, seconds=0) if arguments.no_skew else step)
            campaign.end()
    check_quietly("every check has passed", not campaign.failures, f"see above for {', '.join(dict.fromkeys(campaign.failures))}")
    print(f"clocks: {len(steps)} passed, 0 failed")


if __name__ == "__main__":
    main()
