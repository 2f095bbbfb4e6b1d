"""Checks runs on a real Flink session cluster: each way to end, and the deaths of Metastore and of the JobManager.

    python3 -m systest.campaigns.flink.runs FLINK_HOME METASTORED DIR

It also runs deploy/flink/example.sh and, with cargo, the commands of docs/jobs/flink.md. metactl must be beside METASTORED.
"""
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from systest.harness.checks import WITHIN, check, until
from systest.harness.cluster import Cluster
from systest.harness.flink import compile_jobs
from systest.harness.paths import ROOT, make_empty, path_arguments
from systest.harness.processes import Command
from systest.harness.rest_client import RestClient
from systest.harness.session import SessionCluster

Jars = dict[str, Path]

# A part of the failure cause of each run whose main() submits no job.
FAILURE_CAUSES = {
    "ThrowJob": "boom", "NoJob": "No jobs included", "ExitJob": "exit code 3",
    "SettingJob": "it is its value", "SecretJob": "it is ******",
}


def check_failure_cause(client: RestClient, trigger: str, cause: str) -> None:
    trace = client.await_operation(f"/run-async/{trigger}")["failure-cause"]["stack-trace"]
    check(f"{trigger} reports its cause in a few lines", cause in trace and len(trace.splitlines()) < 5, trace)


def await_main(client: RestClient, trigger: str) -> None:
    until(f"main() of {trigger} runs", lambda: client.run(trigger).get("phase") == "LAUNCHING")


def check_endings(client: RestClient, jars: Jars) -> None:
    """Checks what a user sees of each way in which a run ends."""
    for name in ("FinishJob", "ThrowJob", "NoJob", "TwoJobs", "FailTask", "ExitJob"):
        client.submit(name, jars[name])
    key = "s3.secret-key"
    client.submit("SettingJob", jars["SettingJob"], key, flinkConfiguration={key: "its value"})
    client.request("/secrets/s3", "PUT", b"a secret", "application/octet-stream")
    client.submit("SecretJob", jars["SettingJob"], "app.plain", flinkConfiguration={"app.plain": "${secret:s3}"})

    for name, state in (("FinishJob", "FINISHED"), ("FailTask", "FAILED")):
        client.await_state(f"{name} is {state}", client.await_job(name), state)
    until("TwoJobs ends", lambda: client.run("TwoJobs")["job-state"] in ("FINISHED", "FAILED"))
    run = client.run("TwoJobs")
    finished = [job["name"] for job in client.get("/jobs/overview")["jobs"] if job["state"] == "FINISHED"]
    check("TwoJobs runs both jobs, or reports why not", "two-1" in finished or "a run submits one job" in str(run), run)
    for name, cause in FAILURE_CAUSES.items():
        check_failure_cause(client, name, cause)


def check_without_installation(metastored: Path, flink: SessionCluster, jars: Jars) -> None:
    """Starts a second Metastore without `engine.flink.home`, so that the JobManager runs main()."""
    with ExitStack() as stack:
        settings = {"engine": "flink", "engine.flink.rest": flink.url}
        client = Cluster(stack, metastored, flink.scratch / "without-installation", settings, nodes=0).clients[0]
        client.submit("finish", jars["FinishJob"])
        client.await_state("a job finishes without an installation", client.await_job("finish"), "FINISHED")
        client.submit("throw", jars["ThrowJob"])
        check_failure_cause(client, "throw", "boom")

        before = set(flink.jobs())
        client.submit("deleted", jars["ForeverJob"], "deleted", "10")
        await_main(client, "deleted")
        time.sleep(2)
        client.request("/run-async/deleted", "DELETE")
        until("the job of a deleted run is cancelled",
              lambda: any(state == "CANCELED" for job, state in flink.jobs().items() if job not in before))
        until("the JobManager has no JAR left", lambda: RestClient(flink.url).get("/jars").get("files") == [])


def check_example_script(flink: SessionCluster, jar: Path) -> None:
    command: Command = [ROOT / "deploy/flink/example.sh", flink.home, jar, flink.url.removeprefix("http://")]
    done = subprocess.run(command, env=flink.environment, capture_output=True, text=True, timeout=4 * WITHIN, check=False)
    check("deploy/flink/example.sh", done.returncode == 0 and "FINISHED" in done.stdout, done.stdout + done.stderr)


def check_manual_page(flink: SessionCluster, jar: Path) -> None:
    command = ["cargo", "test", "--test", "operations", "--", "--exact", "recipes::flink"]
    variables = {
        "FLINK_HOME": str(flink.home), "FLINK_REST": flink.url.removeprefix("http://"), "FLINK_JAR": str(jar),
        "METASTORE_TEST_TIMEOUT": "720",
    }
    done = subprocess.run(command, cwd=ROOT, env=flink.environment | variables, stdout=subprocess.PIPE, text=True, check=False)
    check("docs/jobs/flink.md", done.returncode == 0 and "1 passed" in done.stdout, done.stdout)


def check_metastore_restart(cluster: Cluster, flink: SessionCluster, jars: Jars) -> None:
    """Kills all of Metastore while two jobs and one main() run. Afterwards it deletes a run, and cancels a job."""
    client = cluster.clients[0]
    client.submit("forever", jars["ForeverJob"])
    forever = client.await_job("forever")
    client.submit("limited", jars["ForeverJob"], timeLimit="45s")
    limited = client.await_job("limited")
    client.submit("interrupted", jars["BlockJob"], "12")
    await_main(client, "interrupted")
    time.sleep(4)

    before = set(flink.jobs())
    cluster.kill("dispatcher-1")
    cluster.kill("replica-1")
    check("a job keeps running without Metastore", flink.jobs().get(forever) == "RUNNING")
    cluster.start("replica-1")
    cluster.start("dispatcher-1")
    resubmitted = client.await_job("interrupted")
    check("a run that was interrupted in main() has one job", set(flink.jobs()) == before | {resubmitted}, flink.jobs())
    client.await_state("the earlier job is still running", forever, "RUNNING")

    check_delete_during_main(client, flink, jars)

    client.request(f"/jobs/{forever}?mode=cancel", "PATCH")
    until("a cancelled job ends on Flink", lambda: flink.jobs().get(forever) == "CANCELED")
    client.await_state("the dispatcher reports the cancellation", forever, "CANCELED")
    until("a time limit survives the restart, and fails the run", lambda: "TIME_LIMIT" in str(client.get(f"/jobs/{limited}/history")))
    check("the job that exceeded its time limit is cancelled on Flink", flink.jobs().get(limited) == "CANCELED", flink.jobs())


def check_delete_during_main(client: RestClient, flink: SessionCluster, jars: Jars) -> None:
    client.submit("deleted", jars["BlockJob"], "30")
    await_main(client, "deleted")
    before = set(flink.jobs())
    status, response = client.request("/run-async/deleted", "DELETE")
    check("a run is deleted while its main() blocks", status in (200, 202), response)
    until("the deleted run is gone", lambda: client.request("/run-async/deleted")[0] == 404)
    check("the deleted run has no job", set(flink.jobs()) == before, flink.jobs())


def check_jobmanager_outage(client: RestClient, flink: SessionCluster, jars: Jars) -> None:
    """Kills the JobManager. The cluster has no high availability, so the next JobManager knows no job."""
    client.submit("lost", jars["ForeverJob"])
    lost = client.await_job("lost")
    flink.kill("jobmanager")
    client.submit("waiting", jars["FinishJob"])
    until("a run reports that it waits for Flink", lambda: "Flink" in str(client.run("waiting").get("waiting")))
    check("the outage does not fail a running job", client.job_state(lost) == "RUNNING")
    flink.start("jobmanager")
    client.await_state("the waiting run finishes", client.await_job("waiting"), "FINISHED")
    client.await_state("a job that Flink has lost fails", lost, "FAILED")


def main() -> None:
    home, metastored, scratch = path_arguments()
    make_empty(scratch)
    jars = compile_jobs(home, scratch)
    with ExitStack() as stack:
        flink = SessionCluster(stack, home, scratch)
        # Passing `session` would also shorten the lease.
        settings = {"engine": "flink", "engine.flink.rest": flink.url, "engine.flink.home": home}
        cluster = Cluster(stack, metastored, scratch, settings, nodes=0)
        check_endings(cluster.clients[0], jars)
        check_without_installation(metastored, flink, jars)
        check_example_script(flink, jars["ForeverJob"])
        check_manual_page(flink, jars["ForeverJob"])
        check_metastore_restart(cluster, flink, jars)
        check_jobmanager_outage(cluster.clients[0], flink, jars)


if __name__ == "__main__":
    main()
