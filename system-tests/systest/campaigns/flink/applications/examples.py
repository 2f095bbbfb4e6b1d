"""Runs Flink's own examples and a SQL script as applications."""
from pathlib import Path

from systest.campaigns.flink.applications.fixture import ApplicationFixture
from systest.harness.checks import check
from systest.harness.examples import SUMS_SCRIPT, example_scripts


def run(fixture: ApplicationFixture, name: str, file: Path, args: list[str], flags: list[str], lines: list[str]) -> None:
    job = fixture.submit(name, file, *args, flags=flags)
    state, found = fixture.ended(job)
    output = fixture.tally.ok("job", "logs", job, "--process", "taskmanager-1").splitlines()
    check(f"the {name} example runs", state == "FINISHED" and set(lines) <= set(output), (state, (found["lastFailure"] or {}).get("text")))


def sql(fixture: ApplicationFixture) -> None:
    (fixture.scratch / "sums.sql").write_text(SUMS_SCRIPT, newline="")
    run(fixture, "sql", fixture.scratch / "sums.sql", [], [], ["+I[sum;, 5050]", "+I[max, 100]"])


def examples(fixture: ApplicationFixture) -> None:
    word_count = next(fixture.examples.glob("*-WordCount.jar"))
    _, program, python = example_scripts(fixture.examples, fixture.scratch)
    for name, file, args, flags, lines in [
        ("streaming", word_count, [], [], ["(to,1)", "(to,15)"]),
        ("batch", word_count, ["--execution-mode", "BATCH"], [], ["(to,15)"]),
        ("python", program, [], python, ["(to,7)"]),
    ]:
        run(fixture, name, file, args, flags, lines)
    (fixture.scratch / "typo.sql").write_text("SET 'a' = 'b';\n\nCREATE TABEL t (n INT);")
    (fixture.scratch / "typo.py").write_text("import absent_module")
    for name, flags, cause in [("typo.sql", [], "line 3"), ("typo.py", python, "Python program has failed")]:
        state, found = fixture.ended(fixture.submit(name, fixture.scratch / name, flags=flags))
        check(f"{name} fails with its cause", state == "FAILED" and cause in found["lastFailure"]["text"], found["lastFailure"])
