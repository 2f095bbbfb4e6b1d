"""Reads a private team's application as a member and as an outsider.

    python3 -m systest.campaigns.flink.private_team FLINK_HOME METASTORED DIR

The team's deployment adopts a member's run, replaces it with a job of its own, and is deleted. The outsider then takes its name.
Each read that must fail for the outsider must succeed for the member, so that a wrong path cannot pass.
"""
import json
import re
import subprocess
import urllib.error
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from systest.harness.checks import check, check_quietly, until
from systest.harness.deployment import local_path
from systest.harness.flink import compile_jobs
from systest.harness.paths import path_arguments
from systest.harness.processes import Command
from systest.harness.rest import tls_opener
from systest.harness.tally import Tally
from systest.harness.testbed import APPLICATION, SqlTestbed

TEAM, NAME, RUN = "payments", "ledger", "first-ledger"
START_SECONDS = 300


class Response(NamedTuple):
    status: int
    text: str
    url: str


class Reader:
    """Sends GET requests with a token, or without any credential."""

    def __init__(self, testbed: SqlTestbed, token: str | None = None) -> None:
        self.dispatcher = testbed.cluster.url
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}
        self.opener = tls_opener(testbed.cluster.ca)

    def get(self, target: str) -> Response:
        """`target` is a URL, or a path on the dispatcher."""
        url = self.dispatcher + target if target.startswith("/") else target
        try:
            response = self.opener.open(urllib.request.Request(url, headers=self.headers), timeout=60)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return Response(response.status, response.read().decode(errors="replace"), response.url)

    def until_shown(self, target: str, text: str) -> None:
        until(f"{target} shows {text!r}", lambda: (response := self.get(target)).status == 200 and text in response.text)


class User(Reader):
    """A submitter of the cluster, with a token and a directory for the deployment's file and the job's output."""

    def __init__(self, testbed: SqlTestbed, name: str, jar: Path) -> None:
        token = testbed.client.ok("token", "create", name, "--role", "submitter").split()[-1]
        super().__init__(testbed, token)
        self.name = name
        token_file, own_jar = testbed.scratch / f"{name}.token", testbed.data / name / jar.name
        token_file.touch(mode=0o600)
        token_file.write_text(token)
        own_jar.parent.mkdir()
        own_jar.hardlink_to(jar)
        credentials: Command = ["--dispatcher", self.dispatcher, "--cacert", testbed.cluster.ca, "--token-file", token_file]
        self.tally = Tally([testbed.cluster.metactl, *credentials], own_jar, NAME)
        self.tally.timeout = START_SECONDS

    def apply_command(self, version: str, **policy: str) -> Command:
        config = {"jobmanager.memory.process.size": "900m"}
        return self.tally.write(version, {"mode": "application", "memory": "1GiB", "config": config}, **policy)

    def state_paths(self, target: str) -> list[str]:
        return [entry["path"] for entry in json.loads(self.get(target).text)["entries"]]


class Reads(NamedTuple):
    """Pairs of a target and a text that a member finds there. An outsider is denied `objects`, and gets `lists` without the text."""

    objects: list[tuple[str, str]]
    lists: list[tuple[str, str]]


class PrivateTeamCampaign:
    def __init__(self, testbed: SqlTestbed) -> None:
        self.testbed = testbed
        jar = compile_jobs(testbed.home, testbed.scratch / "jobs")["Tally"]
        self.member, self.leaver, self.outsider = (User(testbed, name, jar) for name in ("ada", "grace", "bob"))
        self.anonymous = Reader(testbed)
        self.replica = "https://" + testbed.cluster.endpoints[0].removeprefix("https://")
        testbed.client.ok("team", "create", TEAM, "--private")
        for user in (self.member, self.leaver):
            testbed.client.ok("team", "add", TEAM, user.name, "--role", "submitter")

    def reads_of(self, job: str) -> Reads:
        """Returns the routes that show a running application, its TaskManager and its program."""
        (task_manager,) = (row["job"] for row in json.loads(self.member.tally.ok("-o", "json", "job", "describe", job))["taskManagers"])
        flink = f"/flink-clusters/{job}"
        objects = [
            (flink, "<flink-root"), (f"{flink}/jobs/overview", job), (f"{flink}/taskmanagers", "taskmanager-1"),
            (f"{flink}/jobmanager/log", "ClusterEntrypoint"), (f"{flink}/taskmanagers/taskmanager-1/log", "TaskManagerRunner"),
            (f"/jobs/{job}/attempts/latest/stdout", "ClusterEntrypoint"), (f"/jobs/{task_manager}/attempts/latest/stdout", "TaskManagerRunner"),
            (f"/metrics/jobs/{job}", "flink_jobmanager_"), (f"/metrics/jobs/{task_manager}", "flink_taskmanager_"),
            (f"/jobs/{job}", "vertices"), (f"/jobs/{job}/checkpoints", "chk-"),
        ]
        lists = [(path, process) for path in ("/metrics/targets", "/records/live") for process in (job, task_manager)]
        lists += [("/flink-clusters", job), ("/state", job)]
        packages = json.loads(self.member.get("/icp").text)["packages"]
        programs = [package for package in packages if job in self.member.get("/icp/{name}/{version}/refs".format(**package)).text]
        check_quietly("a package has the job's program", programs, packages)
        for server in ("", self.replica):
            objects += [(f"{server}/jobs/{process}/history", "RUNNING") for process in (job, task_manager)]
            lists += [(f"{server}/jobs", job), (f"{server}/jobs/overview", job)]
            for program in programs:
                objects.append((f"{server}/icp/{program['name']}/{program['version']}", "READY"))
                lists.append((f"{server}/icp", program["name"]))
        return Reads(objects, lists)

    def check_hidden(self, what: str, reads: Reads) -> None:
        for expected, pairs in ((403, reads.objects), (200, reads.lists)):
            for target, text in pairs:
                self.member.until_shown(target, text)
                response = self.outsider.get(target)
                is_hidden = response.status == expected and (expected == 403 or text not in response.text)
                check_quietly(f"{target} hides {text!r} from the outsider", is_hidden, response)
        print(f"ok: {what} is shown to a member and hidden from an outsider; reads: {len(reads.objects + reads.lists)}", flush=True)

    def link_of(self, user: User, job: str) -> str:
        """Returns a URL of Flink's UI whose only credential is the user's ticket."""
        link = user.get(f"/flink-clusters/{job}").url.removesuffix("index.html") + "jobs/overview"
        self.anonymous.until_shown(link, job)
        return link

    def check_start_denied(self, what: str, savepoint: str) -> None:
        self.member.tally.ok(*self.member.apply_command("v3", team=TEAM, name="copy"), "--from-savepoint", savepoint, "--dry-run")
        tally = self.outsider.tally
        deployment = [*self.outsider.apply_command("v1", name="copy"), "--from-savepoint", savepoint]
        run: Command = ["run", "submit", *APPLICATION, "--savepoint", savepoint, tally.jar]
        for command in (deployment, run):
            code, output = tally.ctl(*command)
            check(f"an outsider's {command[0]} cannot start from {what}", code != 0 and "belongs to another team" in output, output)

    def adopt(self) -> None:
        tally = self.member.tally
        tally.ok("run", "submit", "--trigger-id", RUN, *APPLICATION, tally.jar, tally.file, "v1")
        tally.checkpoints_again(START_SECONDS)
        job = self.testbed.job_of(RUN)
        reads = self.reads_of(job)
        for server in ("", self.replica):
            reads.objects.extend([(f"{server}/run-async/{RUN}", job), (f"{server}/run-async/{RUN}/history", job)])
            reads.lists.append((f"{server}/run-async", RUN))
        for target, text in reads.objects + reads.lists:
            self.outsider.until_shown(target, text)
        link = self.link_of(self.outsider, job)
        print("ok: the outsider reads a run that has no team", flush=True)

        tally.ok(*self.member.apply_command("v1", team=TEAM), "--adopt", job, "--wait")
        check_quietly("the deployment has adopted the job", tally.describe()["job"] == job, tally.describe())
        self.check_hidden("the adopted application", reads)
        until("the outsider's link from before the adoption has ended", lambda: self.anonymous.get(link).status == 403)

    def start_own_job(self) -> str:
        tally = self.member.tally
        savepoint = tally.ok("deployment", "savepoint", NAME).split()[-1]
        self.check_start_denied("the adopted application's savepoint", savepoint)
        tally.ok(*self.member.apply_command("v2", team=TEAM), "--from-savepoint", savepoint)
        until("the deployment's own job runs", lambda: tally.starts()[-1].version == "v2", START_SECONDS)
        tally.checkpoints_again()
        check("the team starts from that savepoint", tally.starts()[-1].count > 0, tally.starts())
        job: str = tally.describe()["job"]
        reads = self.reads_of(job)
        reads.objects.extend([(f"/deployments/{NAME}", job), (f"/deployments/{NAME}/metrics", "sample"), (f"/ui/deployments/{NAME}", NAME)])
        reads.lists.extend((path, NAME) for path in ("/deployments", "/ui/deployments", "/metrics", "/metrics/targets", "/state"))
        self.check_hidden("the deployment's own application", reads)
        return job

    def follow_log(self, stack: ExitStack, user: User, job: str) -> tuple[subprocess.Popen[bytes], Path]:
        log = self.testbed.scratch / f"{user.name}.followed"
        with log.open("w") as output:
            process = stack.enter_context(subprocess.Popen([*user.tally.command, "job", "logs", "--follow", job], stdout=output, stderr=output))
        stack.callback(process.kill)
        until(f"{user.name} follows the log", lambda: b"Completed checkpoint" in log.read_bytes())
        return process, log

    def remove_member(self, job: str) -> None:
        member_link, leaver_link = (self.link_of(user, job) for user in (self.member, self.leaver))
        with ExitStack() as stack:
            member_stream, member_log = self.follow_log(stack, self.member, job)
            leaver_stream, leaver_log = self.follow_log(stack, self.leaver, job)
            check_quietly("the stream is open", leaver_stream.poll() is None, leaver_log)
            self.testbed.client.ok("team", "remove", TEAM, self.leaver.name)
            until("the former member's link has ended", lambda: self.anonymous.get(leaver_link).status == 403)
            until("the former member's stream has ended", lambda: leaver_stream.poll() is not None)
            check("team remove ends a link to the UI and a followed log", leaver_stream.returncode != 0, leaver_log)
            size = member_log.stat().st_size
            until("the member's stream continues", lambda: member_log.stat().st_size > size)
            check("another member keeps both", member_stream.poll() is None and self.anonymous.get(member_link).status == 200, member_log)

    def reuse_name(self) -> None:
        root, tally = self.testbed.scratch / "state", self.outsider.tally
        savepoint = self.member.tally.ok("deployment", "savepoint", NAME).split()[-1]
        old_entry = str(local_path(savepoint).resolve().relative_to(root))
        check_quietly("the first deployment has the directory of its name", old_entry.startswith(f"deployments/{NAME}/"), old_entry)
        self.check_hidden("the deployment's savepoint", Reads([], [("/state", old_entry)]))
        self.check_start_denied("the deployment's savepoint", savepoint)
        self.member.tally.ok("deployment", "delete", NAME)

        code, output = tally.ctl(*self.outsider.apply_command("v1"))
        check("the outsider must name a start, and is told no path", code == 4 and "--from-savepoint PATH" in output, output)
        tally.ok(*self.outsider.apply_command("v1"), "--without-state")
        tally.checkpoints_again(START_SECONDS)
        check("the outsider's deployment of the same name starts without state", tally.starts()[0].count == 0, tally.starts())
        job = tally.describe()["job"]
        (checkpoints,) = (str(path.relative_to(root)) for path in root.glob(f"deployments/*/checkpoints/{job}"))
        check("it checkpoints in NAME@UID", re.match(f"deployments/{NAME}@[0-9a-f]+/", checkpoints), checkpoints)
        for target in ("/state", f"/state?deployment={NAME}"):
            paths = self.outsider.state_paths(target)
            is_separate = checkpoints in paths and all(path.startswith(f"deployments/{NAME}@") for path in paths)
            check(f"{target} lists only that directory to the outsider", is_separate, paths)
        paths = self.member.state_paths("/state")
        check("a member still lists the old state", old_entry in paths, paths)
        code, output = tally.ctl(*self.outsider.apply_command("v2"), "--from-savepoint", savepoint)
        check("the new deployment cannot start from the old state", code != 0 and "belongs to another team" in output, output)
        self.check_start_denied("the deleted deployment's savepoint", savepoint)
        tally.ok("deployment", "delete", "--force", NAME)
        # A node that still has a job delays the stop of the cluster.
        until("the processes have ended", lambda: "/metrics/jobs/" not in self.outsider.get("/metrics/targets").text)


def main() -> None:
    with ExitStack() as stack:
        campaign = PrivateTeamCampaign(SqlTestbed(stack, *path_arguments()))
        campaign.adopt()
        job = campaign.start_own_job()
        campaign.remove_member(job)
        campaign.reuse_name()
    print("private team: 1 passed, 0 failed")


if __name__ == "__main__":
    main()
