"""Replaces, grows, upgrades, restarts and shrinks a cluster under load, and kills each command once midway. Then runs `packaged`.

Without an old release, only the first three commands run, on the first variant. The upgrade then gives one host the same binaries.
"""
import argparse
import json
import os
import random
import shutil
import signal
import subprocess
import time
from pathlib import Path

from systest.campaigns.operations import packaged, restoring
from systest.campaigns.operations.installation import InstalledCluster
from systest.campaigns.operations.load import Load
from systest.campaigns.operations.machines import ADDRESSES, ADMIN, FIRST, NEW, OLD, Machines, mounts_of, until_on_hosts
from systest.harness.checks import check
from systest.harness.rest import Json

# The plain variants are unsecured because the start scripts and hand-written configs still build such clusters, and every
# command must work on them without a cluster directory.
VARIANTS = ("secured-scripts", "secured-systemd", "plain-scripts", "plain-systemd", "package")


def change(cluster: InstalledCluster, killed_at: str, *words: str) -> Json:
    """Kills a command during the first step that has the text `killed_at`, and runs it again. Returns its result."""
    words, began = ("cluster", *words, *cluster.flags), time.monotonic()
    first = subprocess.Popen(cluster.command(*words), stderr=subprocess.PIPE, text=True, start_new_session=True)
    printed = []
    for line in first.stderr or []:
        printed.append(line)
        if line.startswith("[") and killed_at in line:
            time.sleep(delay := random.uniform(0, 0.3))
            os.killpg(first.pid, signal.SIGKILL)
            print(f"killed {delay:.2f} s after: {line}", end="")
            break
    check(f"{words[1]} was killed midway", first.wait() == -signal.SIGKILL, "".join(printed))
    if cluster.is_secured:
        cluster.flags = []
    other = cluster.attempt("cluster", "shrink", "replica-9", *cluster.flags)
    check("another command is refused meanwhile", other.returncode == 4 and "is unfinished" in other.stderr, other)
    second = cluster.attempt("-o", "json", *words)
    with open(cluster.machines.scratch / "commands.log", "a") as log:
        log.write("".join(printed) + second.stderr + second.stdout)
    check(f"{words[1]} continued to its end, after {time.monotonic() - began:.0f} s", second.returncode == 0, second.stderr)
    result: Json = json.loads(second.stdout)
    cluster.set_endpoints(result["endpoints"])
    status = cluster.attempt("cluster", "status", "--check")
    check("the cluster is healthy", status.returncode == 0, status.stdout + status.stderr)
    draining = [node["node"] for node in cluster.json("node", "list") if node["draining"]]
    check("no node is left drained", not draining, draining)
    return result


def replace_a_dead_host(cluster: InstalledCluster, load: Load, is_short: bool) -> None:
    # The host that dies has the leader.
    cluster.run("move-leader", "replica-2")
    with load.crash():
        cluster.machines.destroy(FIRST[1])
        if is_short:
            # Connections to the host then fail after 3 s, and not only when they time out.
            for address in (ADMIN, *cluster.machines.servers):
                cluster.machines.on(address, "ip neigh flush all", user="root")
        else:
            until_on_hosts("another replica leads", lambda: cluster.attempt("put", "elected", "yes").returncode == 0)
            refused = cluster.attempt("cluster", "restart", "replica-1", *cluster.flags)
            check("a restart that would cost the quorum is refused", refused.returncode == 4 and "quorum" in refused.stderr, refused)
        change(cluster, "start replica-4", "replace", FIRST[1], ADDRESSES[3])
    nodes = sorted(node["node"] for node in cluster.json("node", "list", "--all"))
    check("the dead processes are forgotten", nodes == [f"{role}-{n}" for role in ("dispatcher", "jobmaster") for n in (1, 3, 4)], nodes)
    if cluster.is_secured:
        revoked = sorted(row["name"] for row in cluster.json("cluster", "cert", "list") if row["status"] == "revoked")
        check("their certificates are revoked", revoked == ["dispatcher-2", "jobmaster-2", "replica-2"], revoked)
        secrets = "/etc/metastore" if cluster.is_systemd else cluster.home
        lists = {cluster.machines.on(host, f"cat {secrets}/secrets/*/crl.pem | sort -u") for host in (FIRST[0], ADDRESSES[3])}
        check("the hosts have the revocation list", lists == {cluster.machines.on(ADMIN, f"sort -u {cluster.directory}/crl.pem")})


def grow(cluster: InstalledCluster) -> None:
    words = ("grow", "--replicas", ",".join(ADDRESSES[4:]))
    plan = cluster.json("cluster", *words, *cluster.flags, "--dry-run")["steps"]
    check("a dry run only plans", "add replica-6 to the store as a learner" in plan and len(cluster.replicas()[0]) == 3, plan)
    change(cluster, "add replica-6", *words)
    voters = cluster.replicas()[0]
    check("five replicas vote", sorted(voters.values()) == [FIRST[0], FIRST[2], *ADDRESSES[3:]], voters)


def checksum(cluster: InstalledCluster, archive: str) -> str:
    return cluster.machines.on(ADMIN, f"cksum < {archive}/bin/metastored")


def try_and_roll_back(cluster: InstalledCluster) -> None:
    for release, expected in (("new.tar", [NEW, OLD, OLD]), (OLD, [OLD] * 3)):
        cluster.json("cluster", "upgrade", release, "replica-1", *cluster.flags)
        running = sorted(cluster.machines.processes(FIRST[0]).values())
        check(f"one replica has moved to {release}", running == sorted(checksum(cluster, archive) for archive in expected), running)


def upgrade_one_host(cluster: InstalledCluster) -> None:
    before = cluster.machines.processes(FIRST[0])
    change(cluster, "restart replica", "upgrade", NEW, FIRST[0])
    after = cluster.machines.processes(FIRST[0])
    check("each process of the host is a new one", len(after) == 3 and not after.keys() & before.keys(), (before, after))


def upgrade(cluster: InstalledCluster) -> None:
    machines = cluster.machines
    machines.on(ADMIN, "tar -cf new.tar -C /srv/release archive")
    try_and_roll_back(cluster)
    change(cluster, "restart replica", "upgrade", "new.tar")
    running = [found for host in machines.servers for found in machines.processes(host).values()]
    check("all 11 processes run the new binary", running == [checksum(cluster, NEW)] * 11, running)
    check("a host has the new manual", machines.try_on(FIRST[0], f"diff -r {NEW}/docs {cluster.home}/docs").returncode == 0)
    if cluster.is_systemd:
        kinds = {machines.on(host, "systemctl show --value -p Type metastore-replica") for host in machines.servers}
        check("the hosts have the new units", kinds == {"notify"}, kinds)
    else:
        check("this machine has the new scripts", machines.try_on(ADMIN, f"cmp {NEW}/bin/lib.sh {cluster.home}/bin/lib.sh").returncode == 0)
    again = cluster.json("cluster", "upgrade", "new.tar", *cluster.flags, "--dry-run")["steps"]
    check("a second upgrade would restart nothing", not any("restart" in step for step in again), again)


def move_to_the_package(cluster: InstalledCluster) -> None:
    """Upgrades a cluster whose archive and units were installed by hand."""
    machines, package = cluster.machines, packaged.package_file(cluster.machines)
    unit = "/etc/systemd/system/metastore-replica.service"
    machines.on(FIRST[0], f"echo '# edited' >> {unit}")
    refused = cluster.attempt("cluster", "upgrade", package, *cluster.flags)
    check("an edited unit is not replaced", refused.returncode == 1 and "drop-in" in refused.stderr, refused)
    machines.on(FIRST[0], f"sed -i '$d' {unit}")
    cluster.json("cluster", "upgrade", package, *cluster.flags)
    script = "readlink /proc/$(systemctl show --value -p MainPID metastore-replica)/exe; systemctl is-enabled metastore-replica"
    found = {machines.on(host, script) for host in machines.servers}
    check("the hosts run the package", found == {"/usr/bin/metastored\nenabled"}, found)
    cluster.run("cluster", "cert", "renew")
    check("a push reaches the units", cluster.run("cluster", "push").count("has loaded them") == 11)


def restart(cluster: InstalledCluster) -> None:
    def processes() -> set[tuple[str, str]]:
        return {(host, pid) for host in cluster.machines.servers for pid in cluster.machines.processes(host)}

    before, (hosts, leader) = processes(), cluster.replicas()
    plan = [step for step in cluster.json("cluster", "restart", *cluster.flags, "--dry-run")["steps"] if step.startswith("restart replica")]
    check("the leader is the last replica to restart", len(plan) == len(hosts) and plan[-1].endswith(leader), plan)
    result = change(cluster, "restart jobmaster", "restart")
    check("no replica restarted twice", all(name.startswith("jobmaster") for name in result["restarted"]), result)
    after = processes()
    check("every process is a new one", len(after) == len(before) and not after & before, (before, after))


def shrink(cluster: InstalledCluster) -> None:
    change(cluster, "remove replica", "shrink", FIRST[0], "replica-5")
    check("the removed hosts run nothing", not cluster.machines.processes(FIRST[0]) and not cluster.machines.processes(ADDRESSES[4]))
    change(cluster, "add replica-7", "replace", "replica-3", FIRST[2])
    voters = cluster.replicas()[0]
    check("a replica is replaced on its own host", voters == {"replica-4": ADDRESSES[3], "replica-6": ADDRESSES[5], "replica-7": FIRST[2]}, voters)
    if not cluster.is_systemd:
        started = cluster.machines.on(ADMIN, f"{cluster.home}/bin/start-cluster.sh")
        check("the start scripts know the new processes", started.count("is already running") == len(started.splitlines()) == 7, started)


def changes(machines: Machines, variant: str, old: Path | None) -> None:
    machines.boot(*ADDRESSES)
    cluster = InstalledCluster(machines, OLD if old else NEW, "secured" in variant, "systemd" in variant)
    load = Load(cluster, f"{NEW}/examples/hello.jar", pause=0.2 if old else 1)
    replace_a_dead_host(cluster, load, is_short=not old)
    grow(cluster)
    of_old_release = []
    if old:
        if variant == "secured-systemd":
            move_to_the_package(cluster)
        else:
            upgrade(cluster)
        of_old_release = machines.faults_so_far()
        restart(cluster)
        shrink(cluster)
    else:
        upgrade_one_host(cluster)
    load.verify([f"{host}:2379" for host in cluster.replicas()[0].values()])
    machines.check_own_faults(of_old_release)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scratch", type=Path)
    parser.add_argument("--release", type=Path, required=True, help="directory with the packages, and the unpacked archive in archive/")
    parser.add_argument("--flink", type=Path, required=True, help="installation of Flink")
    parser.add_argument("--old", type=Path, help="the same directory of the release to start from")
    parser.add_argument("--variant", choices=VARIANTS, action="append")
    args = parser.parse_args()
    for variant in args.variant or (VARIANTS if args.old else (VARIANTS[0], VARIANTS[-1])):
        print(f"== {variant}", flush=True)
        scratch = args.scratch.resolve() / variant
        shutil.rmtree(scratch, ignore_errors=True)
        with Machines(scratch, mounts_of(args.release, args.old, args.flink)) as machines:
            if variant == "package":
                packaged.campaign(machines, is_short=not args.old)
                restoring.campaign(machines, is_short=not args.old)
            else:
                changes(machines, variant, args.old)
        # The logs of a failed campaign stay.
        shutil.rmtree(scratch, ignore_errors=True)


if __name__ == "__main__":
    main()
