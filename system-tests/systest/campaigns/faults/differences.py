"""Lists where Metastore is worse than etcd by design. docs/reference/etcd-compat.md must give each reason in the same words."""
import re
from dataclasses import dataclass

from systest.harness.paths import ROOT

PAGE = ROOT / "docs/reference/etcd-compat.md"


@dataclass(frozen=True)
class Difference:
    # Regular expressions that match whole names.
    scenarios: str
    properties: str
    reason: str


ACCEPTED = [
    Difference(
        scenarios=r"\d-inbound-blocked-leader",
        properties=r"during/follower\d/(reads|writes|dead-holder-loses-\w+)|after/follower\d/pinned-holder-keeps-\w+",
        reason="Followers forward requests over connections that they open, and never replace a leader whose appends still reach them.",
    ),
    Difference(
        scenarios=r"\d-inbound-blocked-follower",
        properties=r"during/follower1/watch-delivers",
        reason="The leader opens the connections that carry the log, where in etcd the follower does.",
    ),
]


def is_accepted(scenario: str, name: str) -> bool:
    return any(re.fullmatch(known.scenarios, scenario) and re.fullmatch(known.properties, name) for known in ACCEPTED)


def undocumented_reasons() -> list[str]:
    page = " ".join(PAGE.read_text().split())
    return [known.reason for known in ACCEPTED if known.reason not in page]
