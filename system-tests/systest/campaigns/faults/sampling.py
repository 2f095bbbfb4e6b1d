"""Records what clients and monitoring see of each member, without judging it."""
import re
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from systest.campaigns.faults.json_gateway import encode
from systest.campaigns.faults.store_clients import WATCHED_KEY, MemberClients
from systest.harness.rest import Json

# Seconds that a watch has to deliver the writes of a sample. It also paces the samples.
WATCH_DELAY = 2
METRIC = re.compile(r"^etcd_server_(has_leader|is_leader|leader_changes_seen_total) (\S+)$", re.MULTILINE)


@dataclass
class Sample:
    # The revision of this sample's put, or 0 if it failed.
    written: int
    reads: bool
    reads_locally: bool
    status: Json
    probes: dict[str, bool]
    metrics: dict[str, float]
    # For each holder: whether it has its key, lock and election. None is a key that could not be read.
    held: dict[str, dict[str, bool | None]]
    watched: int
    watches_in_order: bool
    leader_watch_is_open: bool


def sample_member(clients: MemberClients) -> Sample:
    endpoint = clients.endpoint
    all_keys = {"key": encode("\0"), "range_end": encode("\0"), "keys_only": True}
    with ThreadPoolExecutor(8) as pool:
        put = pool.submit(endpoint.call, "kv/put", {"key": WATCHED_KEY})
        read = pool.submit(endpoint.call, "kv/range", all_keys)
        local_read = pool.submit(endpoint.call, "kv/range", {"key": WATCHED_KEY, "serializable": True})
        status = pool.submit(endpoint.call, "maintenance/status", {})
        probes = {name: pool.submit(endpoint.fetch, f"/{name}") for name in ("health", "readyz", "livez")}
        metrics = pool.submit(endpoint.fetch, "/metrics")
    time.sleep(WATCH_DELAY)
    keys = {pair["key"] for pair in read.result().get("kvs", [])}
    holders = {"pinned": clients.pinned, "roaming": clients.roaming, "dead": clients.dying}
    return Sample(
        written=int(put.result().get("header", {}).get("revision", 0)),
        reads=bool(read.result()),
        reads_locally=bool(local_read.result()),
        status=status.result(),
        probes={name: probe.result() is not None for name, probe in probes.items()},
        metrics={name: float(value) for name, value in METRIC.findall(metrics.result() or "")},
        held={
            kind: {"lease": encode(holder.name) in keys if read.result() else None}
            | {contest: not won.is_set() for contest, won in holder.rival_won.items()}
            for kind, holder in holders.items()
        },
        watched=clients.watcher.revision,
        watches_in_order=clients.watcher.is_in_order and clients.leader_watcher.is_in_order,
        leader_watch_is_open=clients.leader_watcher.is_open,
    )


def sample_all(clients: list[MemberClients]) -> list[Sample]:
    with ThreadPoolExecutor(len(clients)) as pool:
        return list(pool.map(sample_member, clients))
