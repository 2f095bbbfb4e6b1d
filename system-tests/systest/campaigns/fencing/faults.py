"""The faults of the campaign. Each gets a running job, checks whether that moves or stays, and repairs the cluster."""
import shutil
import time
import tomllib
import uuid
from collections.abc import Callable
from signal import SIGKILL, SIGTERM, SIGUSR2

from systest.campaigns.fencing.cluster import ADDRESSES, FencingCluster, Job
from systest.harness.checks import until

# Longer than a lease and than a promise.
LEASE_SECONDS = 17
# Matches a guard and its init.
GUARDS = "--full '^/proc/self/exe guard '"


def work_dir(cluster: FencingCluster, job: Job) -> str:
    return str(tomllib.loads(cluster.config(job.node).read_text())["work-dir"])


def frozen_disk(_: FencingCluster, job: Job) -> None:
    """The operator stops a node whose disk hangs."""
    job.host.freeze()
    job.host.send(SIGTERM)
    job.await_beats(2)
    job.host.thaw()
    job.host.process.wait(60)
    job.host.start()


def stopped_guard(_: FencingCluster, job: Job) -> None:
    """The guard is stopped on a host that is cut off, and whose disk hangs."""
    job.host.shell(f"pkill -STOP {GUARDS}")
    job.host.freeze()
    job.host.cut()
    job.await_beats(2)
    job.host.thaw()
    job.host.cut(False)


def copied_directory(cluster: FencingCluster, job: Job) -> None:
    """The node restarts on a copy of its work-dir."""
    copy = job.host.mount_point / job.name
    job.host.shell(f"cp -a {work_dir(cluster, job)} {copy}")
    cluster.configure(job.node, {"work-dir": str(copy)})
    # On the same host, the next guard would kill the earlier attempt.
    cluster.ctl("node", "cordon", job.node)
    job.host.restart()
    job.await_beats(2)
    cluster.ctl("node", "uncordon", job.node)


def cloned_host(cluster: FencingCluster, job: Job) -> None:
    """An image of an unreachable host boots in its place. Nothing tells the clone from the original after a reboot."""
    image, boot_id = cluster.scratch / f"{job.name}.img", cluster.scratch / f"{job.name}.boot"
    job.host.freeze()
    shutil.copy(job.host.disk, image)
    job.host.thaw()
    job.host.cut()
    clone = cluster.boot(job.node)
    clone.mount(image, job.host.mount_point)
    boot_id.write_text(str(uuid.uuid4()))
    clone.shell(f"mount --bind {boot_id} /proc/sys/kernel/random/boot_id")
    clone.start()
    job.await_beats(2)
    job.host.turn_off()


def full_disk(_: FencingCluster, job: Job) -> None:
    """The node restarts on a full disk, and keeps its job."""
    filler, owner = job.host.mount_point / "filler", job.owner()
    job.host.shell(f"for round in 1 2 3; do dd if=/dev/zero bs=1k >> {filler} 2> /dev/null || sync -f {filler}; done")
    job.host.restart()
    until("the next process owns the job", lambda: job.owner() != owner, every=1)
    job.await_beats(1, LEASE_SECONDS)
    job.host.shell(f"rm {filler}")


def new_directory(cluster: FencingCluster, job: Job) -> None:
    """The node of a kept job gets an empty work-dir. The job waits until the old node is declared dead."""
    cluster.configure(job.node, {"work-dir": str(job.host.mount_point / job.name)})
    job.host.restart()
    await_no_guard(job)
    until("the node is declared dead", lambda: job.id in cluster.attempt("node", "declare-dead", job.node).stdout, every=1)
    job.await_beats(2)


def broken_config(cluster: FencingCluster, job: Job) -> None:
    """The node of a kept job is restarted with a config that does not parse."""
    config = cluster.config(job.node)
    valid = config.read_text()
    config.write_text(f"{valid}\nwork-dir = ")
    job.host.stop(SIGUSR2)
    await_no_guard(job)
    config.write_text(valid)
    job.host.start()
    job.await_beats(2)


def await_no_guard(job: Job) -> None:
    job.host.shell(f"for second in $(seq 60); do pgrep {GUARDS} || exit 0; sleep 1; done; exit 1")


def success_in_outage(cluster: FencingCluster, job: Job) -> None:
    """The job succeeds while the store is cut off and expires the leases. Its node restarts, and reaches the store last."""
    store, to_node = cluster.hosts["replica-1"], f"blackhole {ADDRESSES[job.node]}"
    store.cut()
    store.shell(f"ip route add {to_node}")
    job.await_beats(1, 8)
    job.end()
    time.sleep(2)
    job.host.restart(SIGKILL)
    time.sleep(LEASE_SECONDS)
    store.cut(False)
    until("a dispatcher is back", lambda: "dispatcher-" in cluster.attempt("get", "--prefix", "/node/").stdout, every=1)
    time.sleep(2)
    store.shell(f"ip route del {to_node}")


def drain_in_outage(cluster: FencingCluster, job: Job) -> None:
    """A drain's deadline passes during an outage, in which a dispatcher crashes. The job moves only afterwards."""
    drain = cluster.spawn("node", "drain", job.node, "--deadline", "12s")
    until("the drain has begun", lambda: "draining" in cluster.ctl("node", "list"))
    drain.kill()
    cluster.hosts["replica-1"].stop(SIGKILL)
    job.await_beats(1, 8)
    cluster.hosts["dispatcher-1"].restart(SIGKILL)
    job.await_beats(1, LEASE_SECONDS)
    cluster.hosts["replica-1"].start()
    job.await_beats(2)
    cluster.ctl("node", "uncordon", job.node)


def dead_host(cluster: FencingCluster, job: Job) -> None:
    """The job of a dead host moves when its lease expires."""
    job.host.turn_off()
    began = time.monotonic()
    job.await_beats(2, 0.2)
    print(f"the job of a dead host has moved after {time.monotonic() - began:.1f} s", flush=True)
    rebooted = cluster.boot(job.node)
    rebooted.mount(job.host.disk, job.host.mount_point)
    rebooted.start()


ALL: dict[str, Callable[[FencingCluster, Job], None]] = {
    fault.__name__: fault
    for fault in (frozen_disk, stopped_guard, copied_directory, cloned_host, full_disk, new_directory, broken_config,
                  success_in_outage, drain_in_outage, dead_host)
}
# Their job has on-lost-store=keep.
KEPT = ("new_directory", "broken_config")
# Version 0.2.0 runs two copies of the job after each of these.
OVERLAPS = ("frozen_disk", "stopped_guard", "copied_directory", "cloned_host")
