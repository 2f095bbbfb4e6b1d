"""Provides the check of systest/harness/own_faults.py to scene.py, and as a command: `own_faults.py DIRECTORY [INJECTED]...`."""
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))

from systest.harness.own_faults import check_logs

if __name__ == "__main__":
    check_logs(Path(sys.argv[1]).glob("*.log"), sys.argv[2:])
