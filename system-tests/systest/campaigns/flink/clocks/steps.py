"""Lists the steps of the campaign. A step is written as `ROLE±OFFSET:ACTION`, such as `dispatcher+15m:suspend`."""
import re
from dataclasses import dataclass

from systest.harness.clocks import YEAR

ROLES = ["leader", "follower", "dispatcher", "node", "all"]
# With `restart`, the process is killed during an upgrade, and starts with the wrong clock.
ACTIONS = ["upgrade", "suspend", "kill-jobmanager", "kill-dispatcher", "kill-leader", "restart"]
UNITS = {"s": 1, "m": 60, "d": 86_400, "y": YEAR}


@dataclass(frozen=True)
class Step:
    text: str
    role: str
    seconds: int
    action: str

    @classmethod
    def parse(cls, text: str) -> Step:
        found = re.fullmatch(rf"({'|'.join(ROLES)})([+-]\d+)([{''.join(UNITS)}]):({'|'.join(ACTIONS)})", text)
        if not found or (found[1], found[4]) == ("all", "restart"):
            raise ValueError(text)
        return cls(text, found[1], int(found[2]) * UNITS[found[3]], found[4])


# Each role meets each action. 3 years are within the validity of the certificates, which a process needs to start, and 20 are not.
# The offset of `all` is from the real time, and stays until the next step. The last step corrects the clocks under a job that has
# started in the future.
STEPS = [Step.parse(text) for text in [
    "dispatcher+15m:suspend", "node+30s:upgrade", "leader+15m:upgrade",
    "dispatcher+30s:upgrade", "node-15m:kill-jobmanager", "follower-30s:suspend",
    "dispatcher+1d:kill-jobmanager", "node+1d:suspend", "leader-1d:kill-leader",
    "dispatcher-30s:kill-leader", "node-1d:kill-dispatcher", "follower+1d:kill-dispatcher",
    "dispatcher-15m:upgrade", "node+15m:kill-leader", "leader+30s:kill-jobmanager",
    "dispatcher-1d:suspend", "node-30s:suspend", "follower-15m:upgrade",
    "dispatcher+20y:kill-dispatcher", "node+3y:upgrade", "leader+20y:suspend",
    "dispatcher-20y:kill-leader", "node-20y:upgrade", "follower-20y:kill-leader",
    "dispatcher+3y:restart", "node+1d:restart", "follower-3y:restart",
    "all-15m:suspend", "all+1d:kill-leader", "all+3y:upgrade", "all+0s:kill-jobmanager",
]]
