"""Puts a different marker into each place where a user can put a value, and searches a secured cluster for them.

    python3 -m systest.campaigns.flink.leaks FLINK_HOME METASTORED DIR

A *secret* may be nowhere, although jobs fail with exceptions that quote it. That also holds after the secrets are replaced and the
JobManager has failed over. An *input*, such as an argument, may be only in the store, and in responses to users who may change its run.
"""
import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, NamedTuple

from systest.harness import routes
from systest.harness.checks import check, check_quietly, until
from systest.harness.deployment import Deployment
from systest.harness.flink import compile_java, write_jar
from systest.harness.paths import JOB_SOURCES, path_arguments
from systest.harness.processes import jvms
from systest.harness.testbed import APPLICATION, SqlTestbed

# No quoting changes a marker. Neither the names nor the values look like credentials.
SECRET_MARKER = re.compile(r"sesame4711[a-z]+")
INPUT_MARKER = re.compile(r"poppy0815[a-z]+")
SECRETS = {name: f"{name}'s \"sesame4711{name}\" \\ $1 é" for name in ("setting", "variable", "file", "option", "jaas")}
INPUTS = {place: f"poppy0815{place}" for place in ("argument", "variable", "workervariable", "option", "setting", "file", "script")}
SCRIPT = f"""CREATE TABLE numbers (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1');
-- Once it was '${{secret:gone}}', and then {INPUTS["script"]}.
CREATE TABLE orders (n INT) WITH ('connector' = 'login', 'path' = '@dir', 'option' = '${{secret:option}}',
  'sasl.jaas.config' = 'Module required password="${{secret:jaas}}";');
SHOW CREATE TABLE orders;
INSERT INTO orders /*+ OPTIONS('hint' = 'a ${{secret:option}}') */ SELECT n FROM numbers;
"""
SETTINGS = {
    "env.java.opts.all": f"-Ddb.pw={INPUTS['option']}",
    "containerized.master.env.ENDPOINT": INPUTS["variable"],
}
FLINK_SETTINGS = {
    "containerized.taskmanager.env.ENDPOINT": INPUTS["workervariable"],
    "app.plain": INPUTS["setting"],
    "orders.url": "${secret:setting}",
    "jobmanager.memory.process.size": "900m",
}
RESTARTS = ["-Drestart-strategy.type=fixed-delay", "-Drestart-strategy.fixed-delay.attempts=1000", "-Drestart-strategy.fixed-delay.delay=3s"]
FAILURE = "the login has failed"
TEAM = "etl"
START_SECONDS = 300


class Reader(NamedTuple):
    name: str
    token: str | None
    may_change_runs: bool


def found(marker: re.Pattern[str], texts: Mapping[str, str]) -> dict[str, str]:
    """Returns the first marker of each text that has one, with what precedes it."""
    matches = {name: marker.search(text) for name, text in texts.items()}
    return {name: match.string[max(0, match.start() - 200):match.end()] for name, match in matches.items() if match}


def read_files(*roots: Path) -> dict[str, str]:
    files = [file for root in roots for file in root.rglob("*") if file.is_file()]
    return {str(file): file.read_bytes().decode(errors="replace") for file in files}


def command_lines() -> dict[str, str]:
    """Returns what `ps` shows to every account."""
    lines = {}
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            lines[str(file)] = file.read_bytes().decode(errors="replace")
    return lines


class LeakCampaign:
    """Ada works for a team that is not private, so every user can list its runs.

    | object | program | outcome |
    | the run `leaky` | a SQL application | fails again and again |
    | the deployment `steady` | an application with arguments | runs |
    | the run `broken` | a plain JVM job | fails |
    | the schedule `yearly` | the same JAR | runs |
    """

    def __init__(self, testbed: SqlTestbed) -> None:
        self.testbed, self.cluster, self.admin = testbed, testbed.cluster, testbed.client
        self.dir = testbed.scratch / "ada"
        self.dir.mkdir()
        roles = {"ada": "submitter", "root": "admin", "bob": "submitter", "vic": "viewer"}
        tokens = {name: self.admin.ok("token", "create", name, "--role", role).split()[-1] for name, role in roles.items()}
        self.readers = {name: Reader(name, token, name in ("ada", "root")) for name, token in tokens.items()}
        self.readers["anonymous"] = Reader("anonymous", None, False)
        self.admin.ok("team", "create", TEAM)
        self.admin.ok("team", "add", TEAM, "ada", "--role", "submitter")
        self.admin.ok("team", "add", TEAM, "vic", "--role", "viewer")
        token_file = self.dir / "token"
        token_file.touch(mode=0o600)
        token_file.write_text(tokens["ada"])
        credentials = ["--dispatcher", self.cluster.url, "--cacert", str(self.cluster.ca), "--token-file", str(token_file)]
        self.ada = Deployment([self.cluster.metactl, *credentials, "--team", TEAM], self.dir / "ParameterJob.jar", "steady")
        self.ada.timeout = START_SECONDS
        self.viewer = self.client("vic")

    def client(self, name: str, url: str | None = None) -> routes.Client:
        return routes.Client(url or self.cluster.url, self.cluster.ca, self.readers[name].token)

    def json(self, *args: str) -> Any:
        return json.loads(self.admin.ok("-o", "json", *args))

    def put_secrets(self, values: Mapping[str, str]) -> None:
        for name, value in values.items():
            subprocess.run([*self.ada.command, "secret", "put", name], input=value, text=True, check=True, capture_output=True)

    def start_jobs(self) -> None:
        classes, local_file, script = self.dir / "classes", self.dir / "app.properties", self.dir / "job.sql"
        compile_java(self.testbed.home, classes, [JOB_SOURCES / "ParameterJob.java", JOB_SOURCES / "Quote.java"])
        write_jar(self.ada.jar, classes, "ParameterJob")
        quote = write_jar(self.dir / "Quote.jar", classes, "Quote")
        local_file.write_text(INPUTS["file"])
        script.write_text(SCRIPT.replace("@dir", str(self.testbed.data)))
        for name in ("broken", "yearly"):
            (self.testbed.data / name).mkdir()
            (self.testbed.data / name).chmod(0o777)

        flags = ["--secret-env=DB_PASSWORD=variable", "--secret-file=kafka.keytab=file", f"--file={local_file}"]
        flags += [f"-D{key}={value}" for key, value in SETTINGS.items()]
        flink_flags = [f"-D{key}={value}" for key, value in FLINK_SETTINGS.items() if not key.startswith("jobmanager.")]
        self.ada.ok("run", "submit", "--trigger-id", "leaky", *APPLICATION, *flags, *flink_flags, *RESTARTS, "-C", self.testbed.jar, script)
        self.ada.ok("run", "submit", "--trigger-id", "broken", *flags, quote, "--", self.testbed.data / "broken", "fail", INPUTS["argument"])

        fields = {"secret-env": {"DB_PASSWORD": "variable"}, "secret-files": {"kafka.keytab": "file"}, "files": [local_file.name]}
        application = {"mode": "application", "memory": "1GiB", "args": ["source", INPUTS["argument"]], "config": SETTINGS | FLINK_SETTINGS}
        self.ada.ok(*self.ada.write_file(fields | application, upgrade_mode="stateless"))
        process = {"jar": quote.name, "args": [str(self.testbed.data / "yearly"), "wait", INPUTS["argument"]], "config": SETTINGS}
        schedule = self.dir / "yearly.yaml"
        schedule.write_text(json.dumps({"name": "yearly", "cron": "@yearly", "run": fields | process}))
        self.ada.ok("schedule", "apply", "-f", schedule)
        self.ada.ok("schedule", "trigger", "yearly")

    def check_received(self) -> None:
        """A value that has never reached its job could not leak from it."""
        until("the SQL job has failed", lambda: FAILURE in self.admin.ctl("run", "status", "leaky")[1], START_SECONDS)
        in_jaas = re.sub(r"""(['"\\])""", r"\\\1", SECRETS["jaas"])
        expected = {name: SECRETS[name] for name in ("setting", "variable", "file", "option")}
        expected |= {"hint": f"a {SECRETS['option']}", "sasl.jaas.config": f'Module required password="{in_jaas}";'}
        self.until_written("the SQL job", self.testbed.data, expected)
        expected = {name: SECRETS[name] for name in ("variable", "file")}
        expected |= {"argument": INPUTS["argument"], "plain-variable": INPUTS["variable"], "jvm-option": INPUTS["option"], "local-file": INPUTS["file"]}
        for name in ("broken", "yearly"):
            self.until_written(f"the plain job {name}", self.testbed.data / name, expected)
        until("the plain job has failed", lambda: FAILURE in self.admin.ctl("run", "status", "broken")[1])
        job = until("the deployment has a job", lambda: self.ada.describe()["job"])
        parameters, ada = f"/flink-clusters/{job}/jobs/{job}/config", self.client("ada")
        until("the deployment's job has its parameters", lambda: INPUTS["argument"] in (text := ada.get(parameters)) and INPUTS["setting"] in text, START_SECONDS)
        until("the deployment's job runs", lambda: '"RUNNING":1' in ada.get(f"/jobs/{job}"), START_SECONDS)

    def until_written(self, job: str, directory: Path, expected: Mapping[str, str]) -> None:
        def has_all() -> bool:
            return all((file := directory / name).exists() and file.read_text() == value for name, value in expected.items())

        until(f"{job} has written each value, as it was given, to {directory}", has_all)
        print(f"ok: {job} gets each value as it is", flush=True)

    def names(self) -> dict[str, list[str]]:
        """Returns the values of the path parameters, but for those of packages and of one application."""
        records = json.loads(self.viewer.get("/records?select=/job/,/run/,/node/"))["records"]
        keys = {kind: [key for record in records if (key := record["key"].removeprefix(f"/{kind}/")) != record["key"]] for kind in ("job", "run", "node")}
        return {
            "jobid": keys["job"], "triggerid": keys["run"], "trigger": keys["run"], "node": keys["node"],
            "name": ["steady", "yearly", "variable"], "taskmanagerid": ["taskmanager-1"], "stream": ["stdout", "stderr"],
            "attempt": ["1", "2"], "subtaskindex": ["0"], "checkpointid": ["1"], "vertexid": ["0" * 32], "version": ["1"],
            "filename": ["kafka.keytab", "config.yaml", "app.properties"],
        }

    def package_paths(self, templates: list[str]) -> list[str]:
        paths = []
        for package in json.loads(self.viewer.get("/icp"))["packages"]:
            manifest = f"/records?select=/icp/manifest/{package['digest']}"
            hashes = [file["hash"] for record in json.loads(self.viewer.get(manifest))["records"] for file in record["value"]["files"]]
            paths += [manifest, *routes.fill(templates, {"name": [package["name"]], "version": [package["version"]], "digest": hashes})]
        return paths

    def application_paths(self, job: str, templates: list[str], names: routes.Names) -> list[str]:
        """Returns the paths on an application's JobManager."""
        root = f"/flink-clusters/{job}"
        details = json.loads(self.viewer.get(f"/jobs/{job}"))
        logs = [json.loads(self.viewer.get(f"{root}/{process}/logs"))["logs"] for process in ("jobmanager", "taskmanagers/taskmanager-1")]
        own = {
            "jobid": [job], "vertexid": [vertex["id"] for vertex in details["vertices"]], "attempt": ["0"],
            "applicationid": [details.get("application-id", job)],
            "filename": [*names["filename"], *{log["name"] for listed in logs for log in listed}],
        }
        return list(routes.fill(templates, {**names, **own}))

    def responses(self, reader: Reader) -> dict[str, str]:
        """Reads every route and page on the dispatcher, the replica and the applications."""
        client, names = self.client(reader.name), self.names()
        # This route is a stream without an end.
        rest = [route for route in routes.rest_routes(with_changes=reader.name in ("vic", "anonymous")) if route != "/records/changes"]
        templates = rest + routes.console_routes()
        paths = [*routes.fill(templates, names), *routes.record_selections(), "/metrics"]
        paths += self.package_paths([route for route in templates if "{name}/{version}" in route])
        texts = client.get_all(paths)
        texts |= client.get_linked(text for path, text in texts.items() if path.startswith("/ui"))
        replica = self.client(reader.name, "https://" + self.cluster.endpoints[0].removeprefix("https://"))
        texts |= {f"replica {path}": text for path, text in replica.get_all(path for path in paths if not path.startswith("/ui")).items()}
        for job in (self.testbed.job_of("leaky"), self.ada.describe()["job"]):
            paths, root = self.application_paths(job, rest, names), f"/flink-clusters/{job}"
            ticket = client.get(root).removesuffix("/index.html")
            roots = ["", root, *([ticket] if reader.token else [])]
            texts |= client.get_all(path for start in roots for end in paths if (path := start + end) not in texts)
        return texts

    def search_responses(self, when: str, *readers: str) -> None:
        leaky, broken = self.testbed.job_of("leaky"), self.testbed.job_of("broken")
        failures = {
            f"/jobs/{leaky}/exceptions": "option", f"/flink-clusters/{leaky}/jobmanager/log": "option", f"/jobs/{leaky}/attempts/1/stdout": "option",
            f"/jobs/{broken}/exceptions": "variable", f"/jobs/{broken}/attempts/1/stderr": "file", "/ui/runs/broken": "variable",
        }
        for reader in (self.readers[name] for name in readers):
            texts = self.responses(reader)
            for path, secret in failures.items() if reader.token else ():
                check_quietly(f"{path} has the masked failure", f"{secret}=******" in texts[path], texts[path][-2000:])
            where = f"{when}, {len(texts)} responses to {reader.name}"
            check(f"{where} have no secret", not (leaks := found(SECRET_MARKER, texts)), leaks)
            if reader.may_change_runs:
                seen = {marker for text in texts.values() for marker in INPUT_MARKER.findall(text)}
                check(f"{where} have every input", seen == set(INPUTS.values()), seen)
            else:
                check(f"{where} have no input", not (leaks := found(INPUT_MARKER, texts)), leaks)

    def search_host(self) -> None:
        lines = command_lines()
        own = [line for line in lines.values() if line.split("\0")[0].endswith("java") and str(self.cluster.dir) in line]
        for main_class in ("Quote", "ClusterEntryPoint", "TaskManagerRunner"):
            check_quietly(f"ps shows {main_class} with its job's directory", any(main_class in line for line in own), own)
        metrics = {name: self.cluster.metrics(name) for name in ("replica-1", "dispatcher-1", "jobmaster-1")}
        check_quietly("each process serves metrics", all(metrics.values()), metrics)
        for what, texts in (("command line", lines), ("process's metrics", metrics)):
            leaks = found(SECRET_MARKER, texts) | found(INPUT_MARKER, texts)
            check(f"no {what} has a secret or an input", not leaks, leaks)

    def fail_over(self) -> None:
        """Replaces the secrets, and kills a JobManager. The recovered job still has the first values."""
        self.put_secrets({name: f"another-{name}" for name in SECRETS})
        job = self.testbed.job_of("leaky")
        os.kill(jvms(job)[0], signal.SIGKILL)
        log = f"/flink-clusters/{job}/jobmanager/log"
        until("a new JobManager has the job", lambda: "recovered successfully" in (text := self.viewer.get(log)) and FAILURE in text, START_SECONDS)
        until("Flink reports the failure", lambda: FAILURE in self.viewer.get(f"/jobs/{job}/exceptions"))

    def search_files(self) -> None:
        saved = self.testbed.scratch / "saved"
        self.admin.ok("backup", "save", saved)
        for form in ("native", "etcd"):
            self.admin.ok("snapshot", "save", "--format", form, saved / f"{form}.snap")
        self.ada.ok("deployment", "delete", "--force", "steady")
        for run in self.names()["triggerid"]:
            self.admin.ctl("run", "cancel", run)
        until("the replaced values are deleted", lambda: "retired" not in self.admin.ok("get", "--prefix", "--keys-only", "/run-secret/"))
        until("the processes have ended", lambda: not list(self.cluster.dir.rglob("launch")))
        texts = read_files(self.cluster.dir, saved, self.testbed.home / "log")
        check_quietly("the search can read a snapshot", str(saved / "native.snap") in found(INPUT_MARKER, texts), saved)
        check(f"{len(texts)} files of logs, the store, its snapshots and its backup have no secret", not (leaks := found(SECRET_MARKER, texts)), leaks)
        logs = read_files(self.testbed.home / "log") | {str(file): file.read_text() for file in self.cluster.dir.glob("*.log")}
        check(f"{len(logs)} logs of processes have no input", logs and not (leaks := found(INPUT_MARKER, logs)), leaks)


def main() -> None:
    with ExitStack() as stack:
        # The first java on PATH may be a wrapper that a sandboxed job cannot see.
        java = Path(str(shutil.which("javac"))).resolve().with_name("java")
        campaign = LeakCampaign(SqlTestbed(stack, *path_arguments(), more_node={"engine.process.java": str(java)}))
        campaign.put_secrets(SECRETS)
        campaign.start_jobs()
        campaign.check_received()
        campaign.search_responses("while the jobs run", *campaign.readers)
        campaign.search_host()
        campaign.fail_over()
        campaign.search_responses("after a rotation and a failover", "vic")
        campaign.search_files()
    print("leaks: 1 passed, 0 failed")


if __name__ == "__main__":
    main()
