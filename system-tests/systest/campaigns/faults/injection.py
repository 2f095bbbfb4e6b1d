"""Injects the fault of a scenario into members that are ordered with the leader first, and heals it."""
import signal

from systest.campaigns.faults.scenarios import Scenario
from systest.campaigns.faults.store_members import PEER_PORT
from systest.harness.namespaces import Host
from systest.harness.processes import run_quietly


def inject(scenario: Scenario, members: list[Host]) -> None:
    for number, member in enumerate(members):
        sources = ", ".join(members[source].address for source, target in scenario.blocked if target == number)
        if sources:
            run_quietly(*member.inside(), "nft",
                        "add table ip fault; add chain ip fault input { type filter hook input priority 0; };",
                        f"add rule ip fault input ip saddr {{ {sources} }} tcp dport {PEER_PORT} drop")
    # The leader dies last, so that no election succeeds between two kills.
    for number in sorted(scenario.killed, reverse=True):
        members[number].stop(signal.SIGKILL)
    for number in scenario.stopped:
        members[number].stop(signal.SIGTERM)
    for number in scenario.frozen:
        members[number].send(signal.SIGSTOP)
    for number in scenario.hung_disks:
        members[number].freeze()


def resume(scenario: Scenario, members: list[Host]) -> None:
    """Continues frozen processes. nsenter stops with its child, and a host cannot end until nsenter has reaped that child."""
    for number in scenario.frozen:
        members[number].send(signal.SIGCONT)
        members[number].process.send_signal(signal.SIGCONT)


def heal(scenario: Scenario, members: list[Host]) -> None:
    for number in {target for _, target in scenario.blocked}:
        run_quietly(*members[number].inside(), "nft", "delete table ip fault")
    for number in (*scenario.killed, *scenario.stopped):
        members[number].start()
    for number in scenario.hung_disks:
        members[number].thaw()
    resume(scenario, members)
