"""Compares runs of SQL scripts with Flink's own SQL client.

    python3 -m systest.campaigns.flink.scripts FLINK_HOME METASTORED DIR [PART]...

Each script of flink/sql runs in the client, on a session cluster and as an application, and must leave the same rows each time.
The parts are their names, and failover, lost_main, schedule and rejections; the default is all.
"""
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache, partial
from pathlib import Path

from systest.harness.checks import check, check_quietly, until
from systest.harness.flink import line_of
from systest.harness.maven import SQL_GATEWAY, fetch_jar
from systest.harness.paths import SQL_SCRIPTS, path_arguments
from systest.harness.processes import jvms
from systest.harness.testbed import APPLICATION, SqlTestbed

Rows = dict[str, list[str]]
BEFORE: Rows = {"inbox": ["1", "2", "3"]}
TABLES = """ADD JAR '@jar';
CREATE TABLE inbox (n BIGINT) WITH ('connector' = 'folder', 'path' = '@dir/inbox', 'format' = 'csv');
CREATE TABLE archive (n BIGINT) WITH (@files/archive');
"""
REJECTED = {
    "line 5: it would not wait for the job of line 4": "INSERT INTO archive SELECT * FROM inbox;\nTRUNCATE TABLE inbox;",
    "line 6: SQL parse failed": "SET 'execution.runtime-mode' = 'batch';\nTRUNCATE TABLE inbox;\nINSERT INTO archive SELEC 1;",
}


class Script:
    """A script with its own tables, of which `inbox` has three rows. Its function `gate` waits for `self.gate`."""

    def __init__(self, testbed: SqlTestbed, name: str, text: str, is_open: bool = True) -> None:
        self.testbed, self.name, self.dir = testbed, name, testbed.data / name
        self.file, self.gate = testbed.data / f"{name}.sql", testbed.data / f"{name}.gate"
        (self.dir / "inbox").mkdir(parents=True)
        (self.dir / "inbox/rows").write_text("1\n2\n3\n")
        text = text.replace("@files", "'connector' = 'filesystem', 'format' = 'csv', 'path' = '@dir")
        self.file.write_text(text.replace("@dir", str(self.dir)).replace("@jar", str(testbed.jar)))
        if is_open:
            self.gate.touch()

    def rows(self) -> Rows:
        files = [file for file in self.dir.glob("*/*") if file.is_file() and not file.name.startswith(".")]
        lines = sorted((file.parent.name, line) for file in files for line in file.read_text().splitlines())
        return {table: [line for own, line in lines if own == table] for table, _ in lines}

    def run(self, *flags: str) -> tuple[int, str]:
        return self.testbed.client.ctl("run", "submit", "--trigger-id", self.name, *flags, self.file)

    def until_gate(self) -> str:
        """Returns the run's job when the script has reached its gate."""
        until(f"{self.name} reaches its gate", lambda: Path(f"{self.gate}.reached").exists(), within=300)
        return self.testbed.job_of(self.name)

    def outcome(self, job: str) -> str:
        def state() -> str | None:
            found = json.loads(self.testbed.client.ctl("-o", "json", "job", "status", job)[1].splitlines()[0])["state"]
            return found if found in ("FINISHED", "FAILED", "CANCELED") else None
        return until(f"{self.name} ends", state, within=300)


def source(name: str) -> str:
    return (SQL_SCRIPTS / f"{name}.sql").read_text()


@cache
def in_client(testbed: SqlTestbed, name: str) -> tuple[bool, Rows]:
    """Returns whether the script succeeds in Flink's SQL client, and the rows that it leaves."""
    assert testbed.session
    shutil.copy(fetch_jar(SQL_GATEWAY[line_of(testbed.home)]), testbed.home / "opt")
    script, session = Script(testbed, f"{name}-client", source(name)), testbed.session
    command = [str(testbed.home / "bin/sql-client.sh"), f"-Drest.port={session.ports['jobmanager']}", "-f", str(script.file)]
    command += ["--history", str(testbed.scratch / "history")]
    done = subprocess.run(command, env=session.environment, capture_output=True, text=True,
                          stdin=subprocess.DEVNULL, timeout=400, check=False)
    (testbed.scratch / f"{name}-client.out").write_text(done.stdout + done.stderr)
    until("the client's jobs have ended", lambda: set(session.jobs().values()) <= {"FINISHED", "FAILED"})
    check_quietly(f"{name} has an effect in the client", script.rows() != BEFORE, done.stdout + done.stderr)
    return done.returncode == 0 and "[ERROR]" not in done.stdout, script.rows()


def compare(name: str, testbed: SqlTestbed) -> None:
    expected = in_client(testbed, name)
    check_quietly(f"{name} ends in the client as its name says", expected[0] == (name != "failing"), testbed.scratch)
    for mode, flags in (("session", []), ("application", APPLICATION)):
        script = Script(testbed, f"{name}-{mode}", source(name))
        code, output = script.run("--wait", *flags)
        found = (code == 0, script.rows())
        check(f"{script.name} has the client's effect", found == expected, f"{found} for {expected}\n{output}")


def failover(testbed: SqlTestbed) -> None:
    script = Script(testbed, "failover", source("steps"), is_open=False)
    check_quietly("the script is admitted", script.run(*APPLICATION)[0] == 0, script.name)
    job = script.until_gate()
    # A second TRUNCATE would delete this row, and a second INSERT would archive it.
    (script.dir / "inbox/late").write_text("4\n")
    os.kill(jvms(job)[0], signal.SIGKILL)
    script.gate.touch()
    found, expected = (script.outcome(job), script.rows()), ("FINISHED", in_client(testbed, "steps")[1] | {"inbox": ["4"]})
    check("a new JobManager repeats no finished step, and runs the others", found == expected, f"{found} for {expected}")


def lost_main(testbed: SqlTestbed) -> None:
    script = Script(testbed, "lost-main", source("steps"), is_open=False)
    check_quietly("the script is admitted", script.run()[0] == 0, script.name)
    job = script.until_gate()
    testbed.cluster.start(testbed.cluster.kill("jobmaster-1"))
    script.gate.touch()
    state = script.outcome(job)
    described = testbed.client.ctl("run", "describe", script.name)[1]
    check("on a session cluster, a script that loses its node fails", state == "FAILED" and "later steps" in described, described)


def schedule(testbed: SqlTestbed) -> None:
    script = Script(testbed, "schedule", "CREATE TABLE days (t STRING) WITH (@files/days');\n"
                                      "INSERT INTO days VALUES ('${date}'), ('$${date}'), ('${other}');")
    file = testbed.data / "schedule.yaml"
    file.write_text(json.dumps({"name": "daily", "cron": "0 0 1 1 *", "time-zone": "Asia/Tokyo", "run": {"jar": script.file.name}}))
    testbed.client.ok("schedule", "apply", "-f", file)
    run = testbed.client.ok("schedule", "trigger", "daily", "--at", "2026-03-01T20:00:00Z")
    script.outcome(testbed.job_of(run))
    check("a scheduled script has its due date", script.rows()["days"] == ['"${date}"', '"${other}"', "2026-03-02"], script.rows())


def rejections(testbed: SqlTestbed) -> None:
    for number, (reason, text) in enumerate(REJECTED.items()):
        script = Script(testbed, f"rejected-{number}", TABLES + text)
        code, output = script.run("--wait")
        check(f"rejected before anything runs: {reason}", code != 0 and reason in output and script.rows() == BEFORE, output)


def main() -> None:
    parts: dict[str, Callable[[SqlTestbed], None]] = {file.stem: partial(compare, file.stem) for file in sorted(SQL_SCRIPTS.glob("*.sql"))}
    parts |= {part.__name__: part for part in (failover, lost_main, schedule, rejections)}
    chosen = [parts[name] for name in sys.argv[4:] or parts]
    # The tables that this script creates are written by the session cluster and by the user of sandboxed jobs.
    os.umask(0)
    with ExitStack() as stack:
        testbed = SqlTestbed(stack, *path_arguments(), mode="session")
        for part in chosen:
            part(testbed)
    print(f"scripts: {len(chosen)} passed, 0 failed")


if __name__ == "__main__":
    main()
