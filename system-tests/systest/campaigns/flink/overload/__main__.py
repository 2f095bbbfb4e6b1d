"""Floods a secured cluster with puts and submissions, while a Flink application and a JVM service run (P12c, P12d).

The disks are slow, so that a small machine can exceed their capacity. The flood must cost the jobs, the leases and two light users
nothing, and the operator must see it and be able to clean up after it. The logs stay in DIR/round/cluster.
"""
import argparse
import json
import multiprocessing
import re
import statistics
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from systest.campaigns.flink.overload import bystanders, floods
from systest.campaigns.flink.overload.bystanders import LEASE_SECONDS, Lease, Sample, cluster_status
from systest.campaigns.flink.overload.users import rest_user, store_user
from systest.harness.beat import BeatService
from systest.harness.checks import check, check_quietly, until
from systest.harness.flink import build_job
from systest.harness.paths import JOB_SOURCES
from systest.harness.processes import jvms
from systest.harness.slow_disks import SlowDisks
from systest.harness.tally import Tally
from systest.harness.testbed import Testbed

REPLICAS = ["replica-1", "replica-2", "replica-3"]
DISK_BYTES_PER_SECOND = 4 << 20
LEASES = 6
MIN_SUCCESS = 0.99
# The job takes a checkpoint every second, and each needs a few writes to the store.
MAX_CHECKPOINT_GAP = 30
# The seconds that the clients need to start, and the servers to conclude that they are overloaded.
ONSET_SECONDS = 20
HEALTHY = "verdict: healthy"
LOG_LINE = "overloaded: rejecting the excess requests"


@dataclass
class Observations:
    """What the clients saw during the flood. `began` and `ended` are Unix times."""

    began: float
    ended: float
    flood: floods.Outcomes
    light: dict[str, list[Sample]]
    renewal_gaps: list[float]
    statuses: list[str]


class Campaign:
    def __init__(self, stack: ExitStack, arguments: argparse.Namespace) -> None:
        self.disks = SlowDisks(arguments.dir / "disks")
        self.testbed = Testbed(stack, arguments.flink_home, arguments.metastored, arguments.dir / "round",
                               nodes=2, replicas=len(REPLICAS), dispatchers=2)
        self.cluster = self.testbed.cluster
        tally, beat = (build_job(self.testbed.home, self.cluster.shared, [JOB_SOURCES / f"{name}.java"]) for name in ("Tally", "Beat"))
        self.admin = Tally(self.cluster.admin_command, tally, "tally")
        self.admin.ok("user", "add", "root", "--no-password")
        self.admin.ok("user", "grant-role", "root", "root")
        self.admin.ok("auth", "enable")
        self.bulk_writer, self.light_writer = (store_user(self.cluster, self.admin, name) for name in ("bulk-load", "shop"))
        self.bulk_submitter, self.light_submitter = (rest_user(self.cluster, name) for name in ("backfill", "ada"))
        self.jar_id = self.cluster.upload(floods.JAR)
        application = {"mode": "application", "memory": "1GiB", "config": {"jobmanager.memory.process.size": "900m"}}
        self.admin.ok(*self.admin.write("flooded", application), "--wait")
        self.admin.checkpoints_again()
        self.service = BeatService(self.admin, beat, self.cluster.shared, "service")
        self.first_jvms, self.first_term = self.flink_jvms(), self.term()
        self.failures = 0

    def flink_jvms(self) -> list[list[int]]:
        return [jvms(job) for job in self.testbed.jobs(self.admin)]

    def term(self) -> int:
        terms = re.findall(r"^metastore_raft_term (\d+)", "".join(map(self.cluster.metrics, REPLICAS)), re.MULTILINE)
        check_quietly("each replica reports its term", len(terms) == len(REPLICAS), terms)
        return max(map(int, terms))

    def flood(self, seconds: float) -> Observations:
        with multiprocessing.get_context("spawn").Pool(2) as processes, ThreadPoolExecutor(LEASES + 3) as threads:
            # The flooding user's own leases are the hardest to keep, because fairness among users does not protect them.
            leases = [Lease(self.bulk_writer) for _ in range(LEASES)]
            began, start = time.time(), time.monotonic()
            end = start + seconds
            puts = processes.apply_async(floods.flood_store, (self.bulk_writer, end))
            submissions = processes.apply_async(floods.flood_dispatchers, (self.bulk_submitter, self.jar_id, end))
            holders = [threads.submit(lease.hold, end) for lease in leases]
            light = {
                "store": threads.submit(bystanders.use_store, self.light_writer, end),
                "REST": threads.submit(bystanders.use_dispatchers, self.light_submitter, self.jar_id, end),
            }
            statuses = threads.submit(bystanders.poll_status, self.admin, start + ONSET_SECONDS, end)
            return Observations(began, began + seconds, puts.get() + submissions.get(), {api: user.result() for api, user in light.items()},
                                [holder.result() for holder in holders], statuses.result())

    def expect(self, what: str, holds: object, evidence: object = "") -> None:
        """Like `check`, but the campaign goes on after a failure, so that one run gives all figures."""
        try:
            check(what, holds, evidence)
        except SystemExit as failure:
            self.failures += 1
            print(failure, flush=True)

    def verify_flood(self, seen: Observations) -> None:
        """Checks that the flood exceeded the capacity, and that its users were still served."""
        for (request, outcome), count in sorted(seen.flood.items()):
            print(f"flood: {request}: {outcome}: {count}, or {count / (seen.ended - seen.began):.1f} a second")
        unserved = {request for request, _ in seen.flood if not seen.flood[request, "ok"]}
        self.expect("some of the flood's requests of each kind succeed", not unserved, unserved)
        rejected = [count for (request, outcome), count in seen.flood.items() if request == "put" and "too many requests" in outcome]
        self.expect("the excess puts are rejected", rejected, "none was")
        self.expect("the store stays below its quota", "NOSPACE" not in (alarms := self.admin.ok("alarm", "list")), alarms)

    def verify_jobs(self, seen: Observations) -> None:
        self.admin.checkpoints_again()
        self.service.await_beat()
        self.expect("the service has one attempt", {attempt for attempt, _ in self.service.beats()} == {1}, self.service.file)
        self.expect("Flink's processes stay", (now := self.flink_jvms()) == self.first_jvms, (self.first_jvms, now))
        self.expect("the Flink job does not restart", len(self.admin.starts()) == 1, self.admin.starts())
        completions = [line.millis / 1000 for line in self.admin.lines() if line.event == "complete"]
        during = [at for at in completions if seen.began < at < seen.ended]
        gap = max(after - before for before, after in pairwise([seen.began, *during, seen.ended]))
        self.expect(f"checkpoints go on: {len(during)}, at most {gap:.1f} s apart", gap <= MAX_CHECKPOINT_GAP)

    def verify_bystanders(self, seen: Observations) -> None:
        self.expect("no election happens", (term := self.term()) == self.first_term, f"term {self.first_term} became {term}")
        gap = max(seen.renewal_gaps)
        self.expect(f"no lease of {LEASE_SECONDS} s is lost: renewals are at most {gap:.1f} s apart", gap < LEASE_SECONDS, seen.renewal_gaps)
        for api, samples in seen.light.items():
            for request in dict.fromkeys(sample.request for sample in samples):
                seconds = [sample.seconds for sample in samples if sample.request == request]
                print(f"light {api} user: {request}: median {statistics.median(seconds):.2f} s, maximum {max(seconds):.2f} s")
            failed = Counter(f"{sample.request}: {sample.outcome}" for sample in samples if sample.outcome != "ok")
            succeeded = len(samples) - failed.total()
            self.expect(f"the light {api} user's requests succeed: {succeeded} of {len(samples)}", succeeded >= MIN_SUCCESS * len(samples),
                        dict(failed))

    def verify_reports(self, seen: Observations) -> None:
        silent = [status for status in seen.statuses if "overloaded" not in status]
        self.expect(f"cluster status says overloaded: {len(seen.statuses) - len(silent)} of {len(seen.statuses)} times",
                    seen.statuses and not silent, "".join(silent[:1]))
        for replica in REPLICAS:
            lines = [line for line in (self.cluster.dir / f"{replica}.log").read_text(errors="replace").splitlines() if LOG_LINE in line]
            self.expect(f"the log of {replica} names the flooding user", any(self.bulk_writer.name in line for line in lines), lines[:1])

    def waiting_runs(self) -> int:
        runs = self.admin.ok("-o", "json", "run", "list", "--submitter", self.bulk_submitter.name, "--status", "IN_PROGRESS")
        return len(json.loads(runs))

    def has_steady_runs(self) -> bool:
        before = self.waiting_runs()
        time.sleep(10)
        return self.waiting_runs() == before

    def clean_up(self, seen: Observations) -> None:
        """Cancels the flood's runs as an operator would, while the disks are still slow."""
        until("the overload ends", lambda: "overloaded" not in cluster_status(self.admin), every=1)
        print(f"cluster status no longer says overloaded {time.time() - seen.ended:.0f} s after the flood", flush=True)
        self.admin.timeout = 900
        # A submission whose client has timed out may still be stored after the flood.
        until("the flood's submissions have ended", self.has_steady_runs, within=300, every=1)
        waiting, began = self.waiting_runs(), time.monotonic()
        self.admin.ok("run", "cancel", "--submitter", self.bulk_submitter.name)
        until("the flood's runs have ended", lambda: not self.waiting_runs(), within=600, every=3)
        self.expect(f"one command cancels the flood's {waiting} runs, in {time.monotonic() - began:.0f} s", waiting)
        # A timeout is reported below, with the status.
        with suppress(SystemExit):
            until("the cluster is healthy", lambda: HEALTHY in cluster_status(self.admin), every=1)
        self.expect("cluster status says healthy again", HEALTHY in (status := cluster_status(self.admin)), status)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("flink_home", "metastored", "dir"):
        parser.add_argument(name, metavar=name.upper(), type=lambda text: Path(text).resolve())
    parser.add_argument("--minutes", type=int, default=10, help="the duration of the flood")
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    with ExitStack() as stack:
        campaign = Campaign(stack, arguments)
        campaign.disks.limit_writes(stack, DISK_BYTES_PER_SECOND)
        print(f"flooding for {arguments.minutes * 60} s from {time.strftime('%T', time.gmtime())}", flush=True)
        seen = campaign.flood(arguments.minutes * 60)
        campaign.verify_flood(seen)
        campaign.verify_reports(seen)
        try:
            campaign.clean_up(seen)
        finally:
            # These come last, so that they also cover the burst of cancellations.
            campaign.verify_bystanders(seen)
            campaign.verify_jobs(seen)
    check_quietly("every check has passed", not campaign.failures, f"{campaign.failures} failed; see above")


if __name__ == "__main__":
    main()
