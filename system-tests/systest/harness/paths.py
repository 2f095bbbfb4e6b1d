"""Locates the repository's files, and the directories that a campaign is given."""
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
JOB_SOURCES = ROOT / "system-tests/flink/jobs"
SQL_SCRIPTS = ROOT / "system-tests/flink/sql"


def path_arguments() -> tuple[Path, Path, Path]:
    """Returns the program's first three arguments as absolute paths. For Flink, they are `FLINK_HOME METASTORED DIR`."""
    if len(sys.argv) < 4:
        raise SystemExit(sys.modules["__main__"].__doc__)
    first, second, third = (Path(argument).resolve() for argument in sys.argv[1:4])
    return first, second, third


def make_empty(directory: Path) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True, exist_ok=True)
