"""Checks the autoscaler's limits on a job that reads from Kafka, with exact output through every rescale.

    python3 -m systest.campaigns.flink.autoscaling FLINK_HOME METASTORED DIR [PART]...

The parts are application and session; the default is both.
"""
import sys
from contextlib import ExitStack

from systest.harness.autoscaled import WITHIN, Autoscaled, AutoscalingFixture
from systest.harness.checks import check, until
from systest.harness.paths import path_arguments
from systest.harness.session import SLOTS


def settles(job: Autoscaled, enrich: int) -> None:
    until(f"enrich runs with {enrich}", lambda: job.parallelism()[1] == enrich and not job.scaling()["is-rescaling"], WITHIN)


def application(fixture: AutoscalingFixture) -> None:
    """The node has four slots, and the input needs more."""
    job = Autoscaled(fixture, "limited", 1, mode="recommend")
    fixture.stack.enter_context(job.deployment.described_on_failure())
    job.set_rate(70)
    advice = until("a recommendation", lambda: job.advice() or None, WITHIN)
    check("the mode recommend changes nothing", "enrich is" in advice and job.parallelism() == [1, 1, 1], advice)

    job.apply()
    settles(job, 4)
    decision = job.scaling()["decisions"][-1]
    check("it takes the free capacity, and reports the rest", decision["is-partial"] and "free slots" in decision["reason"], decision)
    check("the sink stays at 1", job.parallelism() == [1, 4, 1], job.parallelism())
    until("the shortage stays visible", lambda: "free slots" in job.advice(), WITHIN)

    job.set_rate(50)
    before = job.get("")
    job.apply()
    check("the same file changes nothing", job.get("")["job"] == before["job"])
    job.run["labels"] = {"version": "2"}
    job.apply()
    check("an upgrade starts with the scaled values", job.parallelism() == [1, 4, 1] and job.task_managers() == 4, job.parallelism())
    check("and needs no rescale for them", job.get("/metrics")["sample"]["totals"]["restarts"] == 0, job.get("/metrics")["sample"])
    fixture.testbed.kill("jobmanager", job.deployment)

    job.set_rate(5)
    # It first works off the lag of its two restarts.
    until("the job shrinks", lambda: job.parallelism()[1] < 4, 2 * WITHIN)
    settles(job, 1)
    until("the empty TaskManagers are gone", lambda: job.task_managers() == 1)
    check("no step removes more than half", all(2 * after >= before for before, after in job.steps()), job.steps())
    job.end()


def session(fixture: AutoscalingFixture) -> None:
    job = Autoscaled(fixture, "session", 1)
    fixture.stack.enter_context(job.deployment.described_on_failure())
    job.set_rate(150)
    settles(job, SLOTS)
    decision = job.scaling()["decisions"][-1]
    check("it grows within the free slots", "no more free slots" in decision["reason"] and job.parallelism()[2] == 1, decision)
    job.set_rate(100)
    job.deployment.ok("deployment", "restart", job.name, "--wait")
    settles(job, SLOTS)
    print("ok: the next job gets the scaled values", flush=True)
    job.end()


def main() -> None:
    parts = {part.__name__: part for part in (application, session)}
    chosen = sys.argv[4:] or list(parts)
    home, program, scratch = path_arguments()
    for name in chosen:
        with ExitStack() as stack:
            parts[name](AutoscalingFixture(stack, home, program, scratch, name, slots=4))
    print(f"autoscaling: {len(chosen)} passed, 0 failed")


if __name__ == "__main__":
    main()
