"""Checks that a deployment never loses state, in configurations that it draws from a seed.

Each round starts a cluster, deploys jobs/Tally.java, and takes its steps in random order. Every task must start from a snapshot
that is no older than the last complete checkpoint or savepoint, and after a stop with a savepoint from exactly that savepoint.
A round prints the flags that repeat it. Its logs stay in DIR.
"""
import argparse
import json
import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from threading import Event
from typing import Any

from systest.harness.checks import check, check_quietly, until
from systest.harness.flink import compile_jobs
from systest.harness.processes import Command
from systest.harness.tally import Line, Tally
from systest.harness.testbed import VICTIMS, Testbed

CHOICES = {
    "mode": ["application", "session"],
    "checkpoints": ["on", "off"],
    "scheduler": ["default", "adaptive"],
    "upgrade_mode": ["savepoint", "last-state", "stateless"],
    "savepoint_format": ["default", "canonical", "native"],
    "storage": ["file", "s3"],
}
# Every round has these steps and two kills. Half of the rounds have each of the optional steps.
STEPS = ["upgrade", "rescale", "failed-upgrade", "rollback"]
OPTIONAL_STEPS = ["unfit", "restore"]
BLOCKS_PER_MIB = 4


@dataclass(frozen=True)
class Configuration:
    mode: str
    checkpoints: str
    scheduler: str
    upgrade_mode: str
    savepoint_format: str
    storage: str
    steps: str
    state_mib: int = 0

    @classmethod
    def draw(cls, seed: int) -> Configuration:
        rng = random.Random(seed)
        steps = STEPS + [f"kill-{victim}" for victim in rng.sample(VICTIMS, 2)]
        steps += [step for step in OPTIONAL_STEPS if rng.random() < 0.5]
        rng.shuffle(steps)
        return cls(**{name: rng.choice(values) for name, values in CHOICES.items()}, steps=",".join(steps), state_mib=0)

    def flags(self) -> str:
        return " ".join(f"--{name.replace('_', '-')} {value}" for name, value in asdict(self).items())


# deployments.py covers a session cluster in CI.
FIXED = [
    Configuration("application", "on", "adaptive", "last-state", "default", "s3", "rescale,unfit,upgrade,restore"),
    Configuration("application", "off", "adaptive", "savepoint", "native", "file", "rescale,kill-jobmanager"),
]
LARGE = Configuration("application", "on", "default", "savepoint", "native", "s3", "upgrade,kill-taskmanager,rescale,restore")


def pruning(count: int, storage: str) -> Configuration:
    """Returns a round of `count` prunes. The first upgrade gives the first prune something to delete, and the last kill
    makes the job restore after the last one."""
    prunes = [f"prune-{VICTIMS[number % len(VICTIMS)]}" for number in range(count)]
    steps = ",".join(["upgrade", *prunes, "kill-jobmanager"])
    return Configuration("application", "on", "default", "last-state", "default", storage, steps, state_mib=16)


@dataclass(frozen=True)
class Run:
    """What differs between the generations of a round."""

    version: str
    parallelism: int


class Round:
    def __init__(self, testbed: Testbed, jar: Path, configuration: Configuration, seed: int) -> None:
        self.testbed, self.configuration, self.rng = testbed, configuration, random.Random(seed)
        self.tally = Tally(testbed.cluster.admin_command, jar, "tally")
        self.tally.timeout = 240 + configuration.state_mib // 2
        self.has_checkpoints = configuration.checkpoints == "on"
        self.is_stateful = configuration.upgrade_mode != "stateless"
        self.run = Run("wide-1", 1)
        # The run of each healthy generation.
        self.history: dict[int, Run] = {}
        # The count in the last savepoint of a job without checkpoints.
        self.saved = 0
        # After a restore of the store, the state of earlier jobs is kept or orphaned.
        self.is_restored = False

    def write(self, run: Run, more: dict[str, object] | None = None, **policy: object) -> Command:
        """Writes the deployment's file, and returns the command that applies it and waits."""
        chosen = self.configuration
        config: dict[str, object] = {}
        if chosen.scheduler == "adaptive":
            config |= {"jobmanager.scheduler": "adaptive", "jobmanager.adaptive-scheduler.scaling-interval.min": "1 s"}
        if chosen.state_mib:
            config |= {"state.backend.type": "rocksdb", "execution.checkpointing.incremental": "true"}
        if run.version == "crash":
            config["restart-strategy.type"] = "none"
        interval = (5000 if chosen.state_mib > 100 else 1000) if self.has_checkpoints else 0
        args = [str(value) for value in (self.tally.file, run.version, interval, chosen.state_mib)]
        keys: dict[str, object] = {"args": args, "parallelism": run.parallelism, "config": config}
        if chosen.mode == "application":
            keys["mode"] = "application"
            config["taskmanager.numberOfTaskSlots"] = 2
        if chosen.savepoint_format != "default":
            policy["savepoint_format"] = chosen.savepoint_format
        return [*self.tally.write_file(keys | (more or {}), upgrade_mode=chosen.upgrade_mode, **policy), "--wait"]

    def play(self) -> None:
        self.tally.ok(*self.write(self.run))
        self.runs_again(0)
        if self.configuration.state_mib:
            self.fill()
        if self.is_stateful and not self.has_checkpoints:
            self.lose_unsaved_state()
        steps = {
            "upgrade": self.upgrade, "rescale": self.rescale, "failed-upgrade": self.failed_upgrade, "rollback": self.rollback,
            "unfit": self.unfit, "restore": self.restore,
        }
        for step in self.configuration.steps.split(","):
            began = time.monotonic()
            if step.startswith("kill-"):
                self.kill(step.removeprefix("kill-"))
            elif step.startswith("prune-"):
                self.prune_under_kill(step.removeprefix("prune-"))
            else:
                steps[step]()
            print(f"ok: {step}, in {time.monotonic() - began:.0f} s", flush=True)
        self.tally.ok("doctor")

    def status(self) -> str:
        code, output = self.tally.ctl("-o", "json", "deployment", "describe", self.tally.name)
        return json.loads(output)["status"] if code == 0 else "UNKNOWN"

    def runs_again(self, starts: int) -> Line:
        """Waits for a task after the first `starts`, checks the state of all tasks, and returns the first record of that task."""
        tally = self.tally

        def has_started() -> bool:
            check_quietly("the deployment is not blocked", self.status() != "BLOCKED", tally.describe())
            return len(tally.starts()) > starts

        until("the job runs again", has_started, tally.timeout)
        if self.has_checkpoints:
            tally.checkpoints_again(tally.timeout)
        until("the deployment is running", lambda: self.status() == "RUNNING", tally.timeout)
        check_quietly("every number is the next one", all(line.event != "wrong" for line in tally.lines()), tally.file)
        if self.is_stateful:
            tally.check_recoveries()
        for first in tally.starts()[starts:]:
            check_quietly("the state is no older than the last savepoint", first.count >= self.saved, (first, self.saved))
        check_quietly("the expected version runs", tally.starts()[-1].version == self.run.version, (tally.starts()[-1], self.run))
        self.history[tally.describe()["generation"]] = self.run
        return tally.starts()[starts]

    def check_handover(self, starts: int) -> None:
        """Checks that the next task has the state that the upgrade mode promises."""
        first = self.runs_again(starts)
        if not self.is_stateful:
            check_quietly("a stateless job starts empty", first.count == 0, first)
        elif self.configuration.upgrade_mode == "savepoint" or not self.has_checkpoints:
            previous = self.tally.starts()[starts - 1].task
            last = [line for line in self.tally.lines() if line.task == previous][-1]
            check_quietly("the state is exact", first.count == last.count, (last, first))

    def savepoint(self) -> None:
        """Gives a stateful job without checkpoints a state to return to."""
        if self.is_stateful and not self.has_checkpoints:
            self.tally.ok("deployment", "savepoint", self.tally.name)
            self.saved = [line.count for line in self.tally.lines() if line.event == "snapshot"][-1]

    def flink(self, path: str) -> Any:
        """Returns Flink's response about the current job."""
        route = f"/jobs/{self.tally.describe()['job']}{path}"
        return until(f"Flink serves {route}", lambda: (response := self.testbed.cluster.request(route))[0] == 200 and response[1])

    def fill(self) -> None:
        mib = self.configuration.state_mib
        until("the state has its size", lambda: self.tally.lines()[-1].count > mib * BLOCKS_PER_MIB, self.tally.timeout)
        self.tally.checkpoints_again(self.tally.timeout)

        def checkpoint_mib() -> int:
            return int((self.flink("/checkpoints")["latest"]["completed"] or {}).get("state_size", 0)) >> 20

        until(f"a checkpoint has {mib} MiB", lambda: checkpoint_mib() >= mib)
        print(f"ok: a checkpoint has {checkpoint_mib()} MiB", flush=True)

    def lose_unsaved_state(self) -> None:
        starts = len(self.tally.starts())
        self.testbed.kill("jobmanager", self.tally)
        check("without a checkpoint or a savepoint, a lost job blocks the deployment", self.blocks(starts), self.tally.describe())
        self.tally.ok("deployment", "resume", self.tally.name, "--without-state", "--wait")
        self.runs_again(starts)

    def blocks(self, starts: int) -> bool:
        """Waits until the deployment is blocked or has another task, and returns which."""
        def has_decided() -> bool:
            return len(self.tally.starts()) > starts or self.status() == "BLOCKED"

        until("the job runs again, or the deployment is blocked", has_decided, self.tally.timeout)
        return len(self.tally.starts()) == starts

    def resume_from_storage(self) -> None:
        self.tally.ok("deployment", "resume", self.tally.name, "--from-savepoint", self.testbed.newest_snapshot(), "--wait")

    def upgrade(self, victim: str | None = None) -> None:
        starts = len(self.tally.starts())
        self.run = replace(self.run, version=f"wide-{starts + 1}")
        command = self.write(self.run)
        if victim:
            self.tally.ok(*command[:-1])
            # The stop takes a fraction of a second, and the start several.
            time.sleep(self.rng.random() * self.rng.choice([0.3, 5]))
            self.testbed.kill(victim, self.tally)
        self.tally.ok(*command)
        self.check_handover(starts)

    def rescale(self) -> None:
        starts, job = len(self.tally.starts()), self.tally.describe()["job"]
        self.run = replace(self.run, parallelism=3 - self.run.parallelism)
        self.tally.ok(*self.write(self.run))
        self.check_change(starts, job, may_be_in_place=True)

    def check_change(self, starts: int, job: str, may_be_in_place: bool) -> None:
        """Checks a change to `self.run`, which is in place if only the parallelism differs and Flink can keep the state."""
        can_rescale = may_be_in_place and (self.configuration.mode, self.configuration.scheduler) == ("application", "adaptive")
        is_in_place = self.tally.describe()["job"] == job
        if self.is_stateful:
            check_quietly("only a job with checkpoints is rescaled in place", is_in_place == (can_rescale and self.has_checkpoints), job)
        if is_in_place:
            self.runs_again(starts)
        else:
            self.check_handover(starts)
        until("the job has the parallelism", lambda: self.flink("")["vertices"][-1]["parallelism"] == self.run.parallelism)

    def failed_upgrade(self) -> None:
        starts = len(self.tally.starts())
        code, output = self.tally.ctl(*self.write(replace(self.run, version="crash")))
        check_quietly("an upgrade to a job that crashes fails", code == 10, output)
        self.tally.ok(*self.write(self.run))
        self.check_handover(starts)

    def rollback(self) -> None:
        if all(run == self.run for run in self.history.values()):
            self.upgrade()
        starts, job, version = len(self.tally.starts()), self.tally.describe()["job"], self.run.version
        generation, self.run = self.rng.choice([(number, run) for number, run in self.history.items() if run != self.run])
        self.tally.ok("deployment", "rollback", self.tally.name, "--to", str(generation), "--wait")
        self.check_change(starts, job, may_be_in_place=self.run.version == version)

    def unfit(self) -> None:
        starts, job = len(self.tally.starts()), self.tally.describe()["job"]
        demand: dict[str, object] = {"require": {"zone": "nowhere"}} if self.testbed.session else {"memory": "100TiB"}
        code, output = self.tally.ctl(*self.write(self.run, demand, health_timeout="10s"))
        check_quietly("an upgrade to a run that fits no node fails", code == 10, output)
        self.tally.ok(*self.write(self.run))
        is_untouched = (self.tally.describe()["job"], len(self.tally.starts())) == (job, starts)
        check_quietly("the old job keeps running", is_untouched and self.tally.lines()[-1].event != "last", self.tally.describe())

    def kill(self, victim: str) -> None:
        if victim == "dispatcher" or victim == "node":
            # The job itself would not notice.
            self.upgrade(victim)
            return
        self.savepoint()
        starts = len(self.tally.starts())
        time.sleep(self.rng.random())
        self.testbed.kill(victim, self.tally)
        # Only the dead JobManager knew its last checkpoint, and a node cannot list a session cluster's object storage.
        may_block = self.testbed.session and (victim, self.configuration.storage) == ("jobmanager", "s3") and self.has_checkpoints
        if may_block and self.is_stateful and self.blocks(starts):
            self.resume_from_storage()
        self.runs_again(starts)

    def prune(self) -> None:
        """Prunes, and checks that only the checkpoints of the current job and of its origin stay on the storage."""
        def has_pruned() -> bool:
            self.tally.ok(*self.prune_command())
            # An ended job counts as live until its processes have been cleaned up.
            return self.is_restored or len(self.testbed.checkpoint_sizes(self.tally)) <= 2

        until("a prune leaves the checkpoints of two jobs", has_pruned)

    def prune_command(self) -> list[str]:
        return ["deployment", "state", self.tally.name, "--prune", "--older-than", "0s"]

    @contextmanager
    def pruning_meanwhile(self) -> Iterator[None]:
        """Prunes again and again. A prune fails while its dispatcher or its node is dead."""
        def repeat() -> None:
            while not done.wait(0.5):
                self.tally.ctl(*self.prune_command())

        done = Event()
        with ThreadPoolExecutor(1) as pool:
            prunes = pool.submit(repeat)
            try:
                yield
            finally:
                done.set()
        prunes.result()

    def prune_under_kill(self, victim: str) -> None:
        before = self.testbed.checkpoint_sizes(self.tally)
        with self.pruning_meanwhile():
            if victim in ("node", "dispatcher"):
                self.upgrade(victim)
            else:
                self.upgrade()
                self.kill(victim)
        self.prune()
        after = self.testbed.checkpoint_sizes(self.tally)
        freed = sum(size for job, size in before.items() if job not in after) >> 20
        check(f"a prune has freed {freed} MiB and left {sum(after.values()) >> 20} MiB", freed >= self.configuration.state_mib, after)

    def restore(self) -> None:
        """Restores the store from a backup that knows neither the newest state nor, for an application, the newest generation."""
        backed_up, history = self.run, dict(self.history)
        self.testbed.back_up(self.tally)
        if self.testbed.session:
            self.tally.ok("deployment", "suspend", self.tally.name, "--wait")
        else:
            self.upgrade()
            self.savepoint()
            self.prune()
        starts = len(self.tally.starts())
        self.testbed.restore(self.tally)
        self.is_restored = True
        self.run, self.history = backed_up, history
        # Only the checkpoints of an application are indexed in the state directory.
        if self.is_stateful and (self.testbed.session or not self.has_checkpoints):
            check_quietly("a restored deployment with unknown state is blocked", self.blocks(starts), self.tally.starts()[-1])
            self.resume_from_storage()
        if self.is_stateful and self.testbed.session:
            self.check_handover(starts)
        else:
            self.runs_again(starts)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("flink_home", "metastored", "dir"):
        parser.add_argument(name, metavar=name.upper(), type=lambda text: Path(text).resolve())
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="of the first round; the next has SEED + 1")
    form = parser.add_mutually_exclusive_group()
    form.add_argument("--rounds", type=int, default=1)
    form.add_argument("--short", action="store_true", help="the first fixed round, as in CI")
    form.add_argument("--fixed", action="store_true", help="both fixed rounds")
    form.add_argument("--large", type=int, metavar="MIB", help="one fixed round with this much RocksDB state in MinIO")
    form.add_argument("--prunes", type=int, metavar="N", help="two rounds, on files and in MinIO, with N prunes under kills in all")
    overrides = parser.add_argument_group("values that replace the drawn ones")
    for name, values in CHOICES.items():
        overrides.add_argument(f"--{name.replace('_', '-')}", choices=values)
    overrides.add_argument("--steps", help=f"with commas: {', '.join(STEPS + OPTIONAL_STEPS)}, {{kill,prune}}-{{{','.join(VICTIMS)}}}")
    overrides.add_argument("--state-mib", type=int)
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    if arguments.short:
        configurations = FIXED[:1]
    elif arguments.fixed:
        configurations = FIXED
    elif arguments.prunes:
        configurations = [pruning((arguments.prunes + 1) // 2, "file"), pruning(arguments.prunes // 2, "s3")]
    elif arguments.large:
        configurations = [replace(LARGE, state_mib=arguments.large)]
    else:
        configurations = [Configuration.draw(arguments.seed + number) for number in range(arguments.rounds)]
    overrides = {name: value for name in asdict(LARGE) if (value := getattr(arguments, name)) is not None}
    (arguments.dir / "jobs").mkdir(parents=True, exist_ok=True)
    jar = compile_jobs(arguments.flink_home, arguments.dir / "jobs")["Tally"]
    for seed, drawn in enumerate(configurations, arguments.seed):
        configuration = replace(drawn, **overrides)
        print(f"round: --seed {seed} {configuration.flags()}", flush=True)
        scratch = arguments.dir / "round"
        with ExitStack() as stack:
            testbed = Testbed(stack, arguments.flink_home, arguments.metastored, scratch, configuration.mode, configuration.storage)
            (testbed.cluster.shared / jar.name).hardlink_to(jar)
            current = Round(testbed, testbed.cluster.shared / jar.name, configuration, seed)
            with current.tally.described_on_failure():
                current.play()
    print(f"recovery: {len(configurations)} passed, 0 failed")


if __name__ == "__main__":
    main()
