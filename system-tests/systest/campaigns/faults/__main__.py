"""Injects the same faults into etcd and Metastore, and fails if a property holds only on etcd and is not in differences.py.

Needs root. Logs and samples stay in DIRECTORY/SCENARIO/STORE.
"""
import argparse
import json
import re
import shutil
import signal
import subprocess
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from threading import Event

from systest.campaigns.faults.differences import PAGE, is_accepted, undocumented_reasons
from systest.campaigns.faults.scenarios import SCENARIOS

INTERRUPTED = Event()


def run_trial(scenario: str, directory: Path, *arguments: str | Path) -> None:
    if INTERRUPTED.is_set():
        raise RuntimeError("interrupted")
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    with (directory / "trial.log").open("w") as log:
        # Ctrl-C must not reach the hosts: a disk can be thawed only while its host exists.
        trial = subprocess.Popen([sys.executable, "-m", f"{__package__}.trial", scenario, directory, *arguments],
                                 stdout=log, stderr=log, start_new_session=True)
    while trial.poll() is None and not INTERRUPTED.wait(1):
        pass
    trial.terminate()
    if trial.wait() != 0:
        raise RuntimeError(f"the trial did not complete: see {log.name}")


def describe(label: str, properties: set[str]) -> str:
    by_member = defaultdict(list)
    for path in sorted(properties):
        member, name = path.rsplit("/", 1)
        by_member[member].append(name)
    return "".join(f"  {label}: {member}: {' '.join(names)}\n" for member, names in by_member.items())


def compare(args: argparse.Namespace, scenario: str) -> bool:
    etcd_result = args.directory.resolve() / scenario / "etcd/held.json"
    our_result = args.directory.resolve() / scenario / "metastore/held.json"
    try:
        if not (args.reuse_etcd and etcd_result.exists()):
            run_trial(scenario, etcd_result.parent, args.etcd.resolve() / "etcd")
        run_trial(scenario, our_result.parent, args.binaries.resolve() / "metastored", "etcd", "--expect", etcd_result)
    except RuntimeError as error:
        print(f"FAILED: {scenario}: {error}\n", end="", flush=True)
        return False
    on_etcd = set(json.loads(etcd_result.read_text()))
    on_metastore = set(json.loads(our_result.read_text()))
    accepted = {name for name in on_etcd - on_metastore if is_accepted(scenario, name)}
    worse = on_etcd - on_metastore - accepted
    details = describe("worse", worse) + describe("accepted", accepted) + describe("better", on_metastore - on_etcd)
    print(f"{'FAILED' if worse else 'ok'}: {scenario}: {len(on_etcd & on_metastore)} properties hold on both\n{details}", end="", flush=True)
    return not worse


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="scenarios: " + " ".join(SCENARIOS))
    parser.add_argument("etcd", type=Path, help="directory with etcd")
    parser.add_argument("binaries", type=Path, help="directory with metastored")
    parser.add_argument("directory", type=Path, help="directory for the results")
    parser.add_argument("--filter", default="", help="run only the scenarios in whose name this regular expression is found")
    parser.add_argument("--jobs", type=int, default=6, help="how many clusters run at a time")
    parser.add_argument("--reuse-etcd", action="store_true", help="use etcd's results of an earlier run in the directory")
    args = parser.parse_args()
    selected = [name for name in SCENARIOS if re.search(args.filter, name)]
    if not selected:
        parser.error(f"no scenario matches {args.filter!r}; the scenarios are {', '.join(SCENARIOS)}")
    if missing := undocumented_reasons():
        sys.exit(f"{PAGE} must give these reasons: {missing}")
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: INTERRUPTED.set())
    with ThreadPoolExecutor(args.jobs) as pool:
        passed = sum(pool.map(partial(compare, args), selected))
    print(f"faults: {passed} passed, {len(selected) - passed} failed")
    sys.exit(passed < len(selected))


if __name__ == "__main__":
    main()
