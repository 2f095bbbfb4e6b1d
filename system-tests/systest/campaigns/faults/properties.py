"""Turns samples into properties named PHASE/MEMBER/PROPERTY. True is always the better value.

A signal such as /readyz is judged against what the same member does, and not against etcd's value: a member that still
serves where etcd's does not is right to be ready.
"""
from collections.abc import Sequence
from enum import StrEnum

from systest.campaigns.faults.sampling import Sample


class Phase(StrEnum):
    BEFORE = "before"
    DURING = "during"
    AFTER = "after"


def service(sample: Sample, cluster: list[Sample]) -> dict[str, bool]:
    written = [member.written for member in cluster if member.written]
    return {
        "writes": sample.written > 0,
        "reads": sample.reads,
        "reads-locally": sample.reads_locally,
        "watch-delivers": bool(written) and sample.watched >= min(written),
        "watch-in-order": sample.watches_in_order,
        "livez-passes": sample.probes["livez"],
        "status-responds": bool(sample.status),
        "metrics-respond": bool(sample.metrics),
    }


def signals(sample: Sample, cluster: list[Sample], *, has_hung_disk: bool) -> dict[str, bool]:
    serves = sample.written > 0 or sample.reads
    works = sample.written > 0 and sample.reads and not has_hung_disk
    # Only the members that complete requests know who leads.
    leaders = {member.status.get("leader") for member in cluster if member.written or member.reads} - {None}
    leader = sample.status.get("leader")
    leads = sample.status.get("header", {}).get("member_id") in leaders
    return {
        "health-is-right": sample.probes["health"] == works,
        "readyz-is-right": sample.probes["readyz"] == works,
        "status-errors-are-right": (bool(sample.status) and not sample.status.get("errors")) == works,
        "status-leader-is-right": leaders == {leader} if serves else leader is None,
        "has-leader-is-right": bool(sample.metrics.get("has_leader")) == serves,
        "is-leader-is-right": bool(sample.metrics.get("is_leader")) == leads,
        "leader-watch-is-right": sample.leader_watch_is_open == serves,
    }


def holders(sample: Sample, phase: Phase) -> dict[str, bool]:
    found = {}
    for kind, held in sample.held.items():
        for name, is_held in held.items():
            if kind == "dead" and phase != Phase.BEFORE:
                found[f"dead-holder-loses-{name}"] = is_held is False
            # A loss is final, and a member that is cut off sees it only after the fault.
            elif phase != Phase.DURING:
                found[f"{kind}-holder-keeps-{name}"] = is_held is True
    return found


def counts_leader_change(before: Sample, now: Sample) -> bool:
    if now.status.get("leader") in (None, before.status.get("leader")):
        return True
    return now.metrics.get("leader_changes_seen_total", 0) > before.metrics["leader_changes_seen_total"]


def judge(phase: Phase, cluster: list[Sample], baseline: list[Sample], hung_disks: Sequence[int]) -> dict[str, bool]:
    properties: dict[str, bool] = {}
    for number, sample in enumerate(cluster):
        found = service(sample, cluster) | holders(sample, phase)
        found |= signals(sample, cluster, has_hung_disk=phase == Phase.DURING and number in hung_disks)
        if phase == Phase.DURING:
            found["leader-change-is-counted"] = counts_leader_change(baseline[number], sample)
        member = f"follower{number}" if number else "leader"
        properties |= {f"{phase}/{member}/{name}": holds for name, holds in found.items()}
    return properties
