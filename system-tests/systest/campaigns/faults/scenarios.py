"""Lists the faults. Member 0 is the leader when a fault is injected. No fault blocks the client port."""
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations, product


@dataclass(frozen=True)
class Scenario:
    size: int
    killed: Sequence[int] = ()
    stopped: Sequence[int] = ()
    frozen: Sequence[int] = ()
    hung_disks: Sequence[int] = ()
    # In each pair, the first member cannot reach the peer port of the second, also on established connections.
    blocked: Sequence[tuple[int, int]] = ()

    def without_quorum(self) -> set[int]:
        """Returns the members that no store could keep writable. A write through one shows that the injection failed."""
        running = set(range(self.size)) - {*self.killed, *self.stopped, *self.frozen}
        groups = [{member} if member in running else set() for member in range(self.size)]
        for first, second in product(running, running):
            if (first, second) not in self.blocked:
                joined = groups[first] | groups[second]
                for member in joined:
                    groups[member] = joined
        return {member for member, group in enumerate(groups) if len(group) <= self.size // 2}


def partition(size: int, *groups: Sequence[int]) -> Scenario:
    """Two members reach each other only if a group has both. Groups may overlap."""
    cut = [pair for pair in combinations(range(size), 2) if not any(set(pair) <= set(group) for group in groups)]
    return Scenario(size, blocked=cut + [(second, first) for first, second in cut])


def on_member(size: int, target: int) -> dict[str, Scenario]:
    """If the target is a follower, the leader is the last of the others, so no lost group has it."""
    others = [(target + step) % size for step in range(1, size)]
    scenarios = {
        "majority-killed": Scenario(size, killed=[target, *others[:size // 2]]),
        "isolated": partition(size, others),
        "link-cut": partition(size, others, [target, *others[1:]]),
        "inbound-blocked": Scenario(size, blocked=[(other, target) for other in others]),
        "outbound-blocked": Scenario(size, blocked=[(target, other) for other in others]),
        "disk-hung": Scenario(size, hung_disks=[target]),
        "frozen": Scenario(size, frozen=[target]),
        "stopped": Scenario(size, stopped=[target]),
    }
    # With three members, these shapes equal an isolated member and a cut link.
    if size > 3:
        scenarios["minority"] = partition(size, [target, others[0]], others[1:])
        scenarios["bridge"] = partition(size, [target, *others[:2]], [target, *others[2:]])
        scenarios["star"] = partition(size, *([target, other] for other in others))
    return scenarios


SCENARIOS = {
    f"{size}-{fault}-{role}": scenario
    for size in (3, 5)
    for target, role in enumerate(("leader", "follower"))
    for fault, scenario in on_member(size, target).items()
} | {
    "3-no-majority": partition(3),
    "5-no-majority": partition(5, [0, 1], [2, 3]),
    "5-ring": partition(5, *([member, (member + 1) % 5] for member in range(5))),
}
