"""Takes one new cluster through one scenario, and writes the properties that held steadily to held.json."""
import argparse
import json
import signal
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path

from systest.campaigns.faults.differences import is_accepted
from systest.campaigns.faults.injection import heal, inject, resume
from systest.campaigns.faults.json_gateway import Endpoint
from systest.campaigns.faults.properties import Phase, judge
from systest.campaigns.faults.sampling import Sample, sample_all
from systest.campaigns.faults.scenarios import SCENARIOS, Scenario
from systest.campaigns.faults.store_clients import TTL, MemberClients
from systest.campaigns.faults.store_members import leader_first, start_members
from systest.harness.namespaces import Host, leave_the_host_network

# A property is steady once it has held in this many consecutive samples.
STEADY_SAMPLES = 3
# Seconds that a phase waits for its expected properties.
DEADLINE = 45


class Trial:
    def __init__(self, scenario: Scenario, members: list[Host], directory: Path) -> None:
        self.scenario = scenario
        self.members = members
        self.log = directory / "samples.jsonl"
        endpoints = {member: Endpoint(member.address) for member in members}
        self.clients = {
            member: MemberClients(endpoints[member], [endpoints[other] for other in members if other is not member])
            for member in members
        }
        self.latest: dict[Host, Sample] = {}
        self.baseline: list[Sample] = []

    def sample(self, phase: Phase) -> dict[str, bool]:
        samples = sample_all([self.clients[member] for member in self.members])
        self.latest = dict(zip(self.members, samples, strict=True))
        record = {member.log.stem: asdict(sample) for member, sample in self.latest.items()}
        with self.log.open("a") as log:
            print(json.dumps({"time": time.time(), "phase": phase, "members": record}), file=log)
        return judge(phase, samples, self.baseline, self.scenario.hung_disks)

    def settle(self, phase: Phase, is_expected: Callable[[str], bool]) -> dict[str, bool]:
        """Samples until all expected properties are steady, or until the deadline. Returns which are steady."""
        deadline = time.monotonic() + DEADLINE
        history = [self.sample(phase) for _ in range(STEADY_SAMPLES - 1)]
        while True:
            history.append(self.sample(phase))
            steady = {name: all(found[name] for found in history[-STEADY_SAMPLES:]) for name in history[-1]}
            if all(holds for name, holds in steady.items() if is_expected(name)) or time.monotonic() > deadline:
                return steady

    def run(self, cleanup: ExitStack, is_expected: Callable[[str], bool]) -> dict[str, bool]:
        # A probe that never succeeds on etcd would compare nothing.
        if failed := [name for name, holds in self.settle(Phase.BEFORE, lambda _: True).items() if not holds]:
            raise RuntimeError(f"properties failed without a fault: {failed}")
        self.members = leader_first(self.members)
        self.baseline = [self.latest[member] for member in self.members]
        cleanup.callback(resume, self.scenario, self.members)
        inject(self.scenario, self.members)
        # By then, a lease that is not renewed has expired, even if a new leader has restarted its TTL.
        settled_at = time.monotonic() + 1.5 * TTL
        for clients in self.clients.values():
            clients.dying.dead.set()
        # This sample is not judged. Its writes give a hung disk something to sync.
        self.sample(Phase.DURING)
        time.sleep(max(0, settled_at - time.monotonic()))
        during = self.settle(Phase.DURING, is_expected)
        if any(self.latest[self.members[number]].written for number in self.scenario.without_quorum()):
            raise RuntimeError("a member that should have no quorum acknowledged a write")
        heal(self.scenario, self.members)
        return during | self.settle(Phase.AFTER, is_expected)


def is_recovery(name: str) -> bool:
    """Selects what etcd is given time for: everything after the fault, except for leases that are lost for good."""
    return name.startswith(Phase.AFTER) and "-holder-keeps-" not in name


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenario", choices=SCENARIOS)
    parser.add_argument("directory", type=Path)
    parser.add_argument("program", nargs="+")
    parser.add_argument("--expect", type=Path, help="etcd's held.json, whose properties this trial waits for")
    args = parser.parse_args()
    leave_the_host_network()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    scenario = SCENARIOS[args.scenario]
    on_etcd = set(json.loads(args.expect.read_text())) if args.expect else set()

    def is_expected(name: str) -> bool:
        return is_recovery(name) or (name in on_etcd and not is_accepted(args.scenario, name))

    with ExitStack() as cleanup:
        try:
            members = start_members(cleanup, args.program, scenario.size, args.directory, needs_disks=bool(scenario.hung_disks))
            steady = Trial(scenario, leader_first(members), args.directory).run(cleanup, is_expected)
        finally:
            # The cleanup thaws the disks, so nothing may interrupt it.
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
    (args.directory / "held.json").write_text(json.dumps([name for name, holds in steady.items() if holds], indent=1))


if __name__ == "__main__":
    main()
