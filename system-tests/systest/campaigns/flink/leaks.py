"""Gives a secured application a secret in every supported way, and searches for it.

    python3 -m systest.campaigns.flink.leaks FLINK_HOME METASTORED DIR

The job fails again and again with its options in the message. No value may be in a response to a viewer, in a log, in the
store or in a backup, also after the secrets are replaced and the JobManager has failed over.
"""
import json
import os
import re
import signal
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack

from systest.harness.checks import check, check_quietly, until
from systest.harness.paths import ROOT, path_arguments
from systest.harness.processes import jvms
from systest.harness.rest import tls_opener
from systest.harness.testbed import APPLICATION, SqlTestbed

# Each value has the marker, which no quoting changes.
MARKER = "sesame4711"
VALUES = {name: f"{name}'s \"{MARKER}\" \\ $1 é" for name in ("setting", "variable", "file", "option", "jaas")}
SCRIPT = """CREATE TABLE numbers (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1');
-- Once it was '${secret:gone}'.
CREATE TABLE orders (n INT) WITH ('connector' = 'login', 'path' = '@dir', 'option' = '${secret:option}',
  'sasl.jaas.config' = 'Module required password="${secret:jaas}";');
SHOW CREATE TABLE orders;
INSERT INTO orders /*+ OPTIONS('hint' = 'a ${secret:option}') */ SELECT n FROM numbers;
"""
SECRET_FLAGS = ["-Dorders.url=${secret:setting}", "--secret-env=DB_PASSWORD=variable", "--secret-file=kafka.keytab=file"]
RESTARTS = ["-Drestart-strategy.type=fixed-delay", "-Drestart-strategy.fixed-delay.attempts=1000", "-Drestart-strategy.fixed-delay.delay=3s"]
FAILURE = "the login has failed"
ROUTES = ROOT / "crates/dispatcher/tests/rest/access/routes.txt"
PAGES = ["/ui", "/ui/runs", "/ui/runs/{triggerid}", "/ui/secrets"]


class Viewer:
    def __init__(self, testbed: SqlTestbed) -> None:
        self.testbed = testbed
        self.url, self.token = testbed.cluster.url, testbed.client.ok("token", "create", "ada", "--role", "viewer").split()[-1]
        self.opener = tls_opener(testbed.cluster.ca)

    def get(self, path: str) -> str:
        request = urllib.request.Request(self.url + path, headers={"Authorization": f"Bearer {self.token}"})
        try:
            body: bytes = self.opener.open(request, timeout=60).read()
        except urllib.error.HTTPError as error:
            body = error.read()
        return body.decode(errors="replace")

    def paths(self, job: str) -> Iterator[str]:
        """Every GET route, whatever role it needs, directly and through the application's proxy."""
        root = f"/flink-clusters/{job}"
        details = json.loads(self.get(f"/jobs/{job}"))
        logs = [json.loads(self.get(f"{root}/{process}/logs"))["logs"] for process in ("jobmanager", "taskmanagers/taskmanager-1")]
        task_managers = json.loads(self.testbed.client.ok("-o", "json", "job", "describe", job))["taskManagers"]
        values = {
            "jobid": [job, *(manager["job"] for manager in task_managers)],
            "triggerid": ["leaky"], "taskmanagerid": ["taskmanager-1"], "stream": ["stdout", "stderr"],
            "attempt": ["0", "1", "2"], "subtaskindex": ["0"], "vertexid": [vertex["id"] for vertex in details["vertices"]],
            "applicationid": [details.get("application-id", job)], "name": list(VALUES),
            "filename": ["kafka.keytab", "config.yaml", *(log["name"] for listed in logs for log in listed)],
        }
        routes = [line.split()[2] for line in ROUTES.read_text().splitlines() if line.split()[1] == "GET"] + PAGES
        # This route is a stream without an end.
        routes.remove("/records/changes")
        while routes:
            route = routes.pop()
            if found := re.search(r"\{(.*?)}", route):
                routes += [route.replace(found[0], value) for value in values.get(found[1], ["1"])]
            else:
                yield from (route, root + route)


def search(testbed: SqlTestbed, viewer: Viewer, job: str, when: str) -> None:
    responses = {path: viewer.get(path) for path in viewer.paths(job)}
    for path in (f"/jobs/{job}/exceptions", f"/flink-clusters/{job}/jobmanager/log", f"/jobs/{job}/attempts/1/stdout"):
        check_quietly(f"{path} has the masked failure", "option=******" in responses[path], responses[path][-2000:])
    check(f"{when}, none of {len(responses)} responses has a value", not (leaks := having_marker(responses)), leaks)


def having_marker(texts: dict[str, str]) -> dict[str, str]:
    return {name: text[max(0, at - 200):at + 50] for name, text in texts.items() if (at := text.find(MARKER)) >= 0}


def until_login(testbed: SqlTestbed) -> None:
    (testbed.data / "option").unlink(missing_ok=True)
    until("the sink has started", (testbed.data / "option").exists, within=300)
    until("the failure is reported", lambda: FAILURE in testbed.client.ctl("run", "status", "leaky")[1])


def put(testbed: SqlTestbed, name: str, value: str) -> None:
    subprocess.run([*testbed.client.command, "secret", "put", name], input=value, text=True, check=True, capture_output=True)


def main() -> None:
    with ExitStack() as stack:
        testbed = SqlTestbed(stack, *path_arguments())
        client, viewer = testbed.client, Viewer(testbed)
        for name, value in VALUES.items():
            put(testbed, name, value)
        client.jar.write_text(SCRIPT.replace("@dir", str(testbed.data)))
        client.ok("run", "submit", "--trigger-id", "leaky", *APPLICATION, *SECRET_FLAGS, *RESTARTS, "-C", testbed.jar, client.jar)
        job = testbed.job_of("leaky")
        until_login(testbed)
        in_jaas = re.sub(r"""(['"\\])""", r"\\\1", VALUES["jaas"])
        expected = {name: VALUES[name] for name in ("setting", "variable", "file", "option")}
        expected |= {"hint": f"a {VALUES['option']}", "sasl.jaas.config": f'Module required password="{in_jaas}";'}
        received = {name: (testbed.data / name).read_text() for name in expected}
        check("the job gets each value as it is", received == expected, received)
        search(testbed, viewer, job, "while the job runs")

        # The recovered job still has the first values.
        for name in VALUES:
            put(testbed, name, f"another-{name}")
        os.kill(jvms(job)[0], signal.SIGKILL)
        log = f"/flink-clusters/{job}/jobmanager/log"
        until("a new JobManager has the job", lambda: "recovered successfully" in (text := viewer.get(log)) and FAILURE in text, within=300)
        until("Flink reports the failure", lambda: FAILURE in viewer.get(f"/jobs/{job}/exceptions"))
        search(testbed, viewer, job, "after a rotation and a failover")

        client.ok("backup", "save", testbed.scratch / "backups")
        client.ok("job", "cancel", job)
        until("the replaced values are deleted", lambda: "retired" not in client.ok("get", "--prefix", "--keys-only", "/run-secret/"))
        until("the processes have ended", lambda: not list(testbed.cluster.dir.rglob("launch")))
        files = [file for root in (testbed.cluster.dir, testbed.scratch / "backups", testbed.home / "log") for file in root.rglob("*")]
        texts = {str(file): file.read_bytes().decode(errors="replace") for file in files if file.is_file()}
        check(f"none of {len(texts)} files of logs, the store and its backup has a value", not (leaks := having_marker(texts)), leaks)
    print("leaks: 1 passed, 0 failed")


if __name__ == "__main__":
    main()
