"""Provides Flink's own examples, PyFlink, and a SQL script."""
import subprocess
import sys
from pathlib import Path

SUMS_SCRIPT = """\ufeff-- A script as an editor on Windows saves it; with a semicolon here.\r
SET 'execution.runtime-mode' = 'batch';\r
CREATE TABLE numbers (n INT) WITH (\r
  'connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '100', 'number-of-rows' = '100');\r
CREATE TABLE results (label STRING, n INT) WITH ('connector' = 'print');\r
INSERT INTO results SELECT 'sum;', SUM(n) FROM numbers;\r
INSERT INTO results SELECT 'max', MAX(n) FROM numbers\r
"""


def fetch_examples(home: Path) -> Path:
    """Returns a directory with PyFlink and with Flink's WordCount, for that installation. It downloads them once."""
    version = home.name.removeprefix("flink-")
    directory = home.with_name(f"examples-{version}")
    if not (directory / "bin/pyflink-shell.sh").exists():
        subprocess.run([sys.executable, "-m", "venv", directory], check=True)
        subprocess.run([directory / "bin/pip", "install", "-q", f"apache-flink=={version}"], check=True)
    if not any(directory.glob("*-WordCount.jar")):
        artifact = f"-Dartifact=org.apache.flink:flink-examples-streaming:{version.rsplit('.', 1)[0]}.0:jar:WordCount"
        subprocess.run(["mvn", "-B", "-q", "dependency:copy", artifact, f"-DoutputDirectory={directory}"], cwd=directory, check=True)
    return directory


def example_scripts(fetched: Path, scratch: Path) -> tuple[Path, Path, list[str]]:
    """Returns the SQL script, Flink's Python example, and the flags that the latter needs."""
    (scratch / "sums.sql").write_text(SUMS_SCRIPT, newline="")
    program = next(fetched.glob("lib/*/site-packages/pyflink/examples/datastream/word_count.py"))
    return scratch / "sums.sql", program, [f"-D{key}={fetched}/bin/python" for key in ("python.executable", "python.client.executable")]
