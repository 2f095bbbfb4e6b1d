"""Runs Flink's own examples and a SQL script as applications. A part of applications.py."""
import subprocess
import sys

from scene import check

SCRIPT = """\ufeff-- A script as an editor on Windows saves it; with a semicolon here.\r
SET 'execution.runtime-mode' = 'batch';\r
CREATE TABLE numbers (n INT) WITH (\r
  'connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '100', 'number-of-rows' = '100');\r
CREATE TABLE results (label STRING, n INT) WITH ('connector' = 'print');\r
INSERT INTO results SELECT 'sum;', SUM(n) FROM numbers;\r
INSERT INTO results SELECT 'max', MAX(n) FROM numbers\r
"""


def fetch(home):
    """Returns a directory with PyFlink and with Flink's WordCount, for that installation. It downloads them once."""
    version = home.name.removeprefix("flink-")
    place = home.with_name(f"examples-{version}")
    if not (place / "bin/pyflink-shell.sh").exists():
        subprocess.run([sys.executable, "-m", "venv", place], check=True)
        subprocess.run([place / "bin/pip", "install", "-q", f"apache-flink=={version}"], check=True)
    if not any(place.glob("*-WordCount.jar")):
        artifact = f"-Dartifact=org.apache.flink:flink-examples-streaming:{version.rsplit('.', 1)[0]}.0:jar:WordCount"
        subprocess.run(["mvn", "-B", "-q", "dependency:copy", artifact, f"-DoutputDirectory={place}"], cwd=place, check=True)
    return place


def scripts_in(fetched, place):
    """Returns the SQL script, Flink's Python example, and the flags that the latter needs."""
    (place / "sums.sql").write_text(SCRIPT, newline="")
    program = next(fetched.glob("lib/*/site-packages/pyflink/examples/datastream/word_count.py"))
    return place / "sums.sql", program, [f"-D{key}={fetched}/bin/python" for key in ("python.executable", "python.client.executable")]


def run(scene, name, file, args, flags, lines):
    job = scene.submit(name, file, *args, flags=flags)
    state, found = scene.ended(job)
    output = scene.tally.ok("job", "logs", job, "--process", "taskmanager-1").splitlines()
    check(f"the {name} example runs", state == "FINISHED" and set(lines) <= set(output), (state, (found["lastFailure"] or {}).get("text")))


def sql(scene):
    (scene.place / "sums.sql").write_text(SCRIPT, newline="")
    run(scene, "sql", scene.place / "sums.sql", [], [], ["+I[sum;, 5050]", "+I[max, 100]"])


def examples(scene):
    word_count = next(scene.examples.glob("*-WordCount.jar"))
    _, program, python = scripts_in(scene.examples, scene.place)
    for name, file, args, flags, lines in [
        ("streaming", word_count, [], [], ["(to,1)", "(to,15)"]),
        ("batch", word_count, ["--execution-mode", "BATCH"], [], ["(to,15)"]),
        ("python", program, [], python, ["(to,7)"]),
    ]:
        run(scene, name, file, args, flags, lines)
    (scene.place / "typo.sql").write_text("SET 'a' = 'b';\n\nCREATE TABEL t (n INT);")
    (scene.place / "typo.py").write_text("import absent_module")
    for file, flags, cause in [("typo.sql", [], "line 3"), ("typo.py", python, "Python program has failed")]:
        state, found = scene.ended(scene.submit(file, scene.place / file, flags=flags))
        check(f"{file} fails with its cause", state == "FAILED" and cause in found["lastFailure"]["text"], found["lastFailure"])
