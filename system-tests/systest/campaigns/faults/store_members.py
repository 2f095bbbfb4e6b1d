"""Starts etcd or `metastored etcd` with the same flags, on one namespace host for each member."""
import time
from contextlib import ExitStack
from pathlib import Path

from systest.campaigns.faults.json_gateway import CLIENT_PORT, Endpoint
from systest.harness.namespaces import Host
from systest.harness.processes import run_quietly

PEER_PORT = 2380
ELECTION_DEADLINE = 90


def start_members(cleanup: ExitStack, program: list[str], size: int, directory: Path, *, needs_disks: bool) -> list[Host]:
    """Data is kept in memory unless a disk will hang, so that a busy disk of the machine adds no second fault."""
    addresses = {f"m{number}": f"10.77.0.{10 + number}" for number in range(1, size + 1)}
    peers = {name: f"http://{address}:{PEER_PORT}" for name, address in addresses.items()}
    mount_point = directory / "mount"
    mount_point.mkdir()
    members = []
    for name, address in addresses.items():
        client = f"http://{address}:{CLIENT_PORT}"
        flags = [
            f"--name={name}", f"--data-dir={mount_point}/data",
            f"--listen-client-urls={client}", f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peers[name]}", f"--initial-advertise-peer-urls={peers[name]}",
            "--initial-cluster=" + ",".join(f"{peer}={url}" for peer, url in peers.items()),
        ]
        member = Host(address, [*program, *flags], directory / f"{name}.log")
        cleanup.callback(member.turn_off)
        if needs_disks:
            disk = directory / f"{name}.img"
            cleanup.callback(disk.unlink, missing_ok=True)
            run_quietly("mkfs.ext4", "-q", disk, "4G")
            member.mount(disk, mount_point)
        else:
            run_quietly(*member.inside(), "mount", "-t", "tmpfs", "tmpfs", mount_point)
        members.append(member)
    for member in members:
        member.start()
    return members


def leader_first(members: list[Host]) -> list[Host]:
    """Waits until all members are voters and agree on a leader."""
    deadline = time.monotonic() + ELECTION_DEADLINE
    while time.monotonic() < deadline:
        statuses = {member: Endpoint(member.address).call("maintenance/status", {}) for member in members}
        leaders = {status.get("leader") for status in statuses.values()}
        is_starting = any(status.get("errors") or status.get("isLearner") for status in statuses.values())
        if len(leaders) == 1 and None not in leaders and not is_starting:
            leader = next(member for member in members if statuses[member]["header"]["member_id"] in leaders)
            return [leader, *(member for member in members if member is not leader)]
        time.sleep(1)
    raise TimeoutError(f"the members agreed on no leader within {ELECTION_DEADLINE} s")
