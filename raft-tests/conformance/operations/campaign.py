"""Replaces, grows, upgrades, restarts and shrinks a cluster under load, and kills each command once midway.

usage: campaign.py SCRATCH BINARIES [OLD-BINARIES OLD-SOURCE [VARIANT...]]

Without an old release, only the first three commands run, on the first variant. The upgrade then gives one host the same binaries.
"""
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from installation import FIRST, Site, lay_out
from load import Load
from machines import (
    ADDRESSES,
    HERE,
    Machines,
    check,
    leave_the_host_network,
    run,
    until,
)

SOURCE = HERE.parents[2]
VARIANTS = ("secured-scripts", "secured-systemd", "plain-scripts", "plain-systemd")


def change(site, killed_at, *words):
    """Kills a command during the first step that has the text `killed_at`, and runs it again. Returns its result."""
    words, began = ("cluster", *words, *site.flags), time.monotonic()
    first = subprocess.Popen(site.command(*words), env=site.env, stderr=subprocess.PIPE, text=True, start_new_session=True)
    printed = []
    for line in first.stderr:
        printed.append(line)
        if line.startswith("[") and killed_at in line:
            time.sleep(delay := random.uniform(0, 0.3))
            os.killpg(first.pid, signal.SIGKILL)
            print(f"killed {delay:.2f} s after: {line}", end="")
            break
    check(f"{words[1]} was killed midway", first.wait() == -signal.SIGKILL, "".join(printed))
    other = site.attempt("cluster", "shrink", "replica-9", *site.flags)
    check("another command is refused meanwhile", other.returncode == 4 and "is unfinished" in other.stderr, other)
    second = site.attempt("-o", "json", *words)
    with open(site.machines.place / "commands.log", "a") as log:
        log.write("".join(printed) + second.stderr + second.stdout)
    check(f"{words[1]} continued to its end, after {time.monotonic() - began:.0f} s", second.returncode == 0, second.stderr)
    result = json.loads(second.stdout)
    site.set_endpoints(result["endpoints"])
    status = site.attempt("cluster", "status", "--check")
    check("the cluster is healthy", status.returncode == 0, status.stdout + status.stderr)
    draining = [node["node"] for node in site.json("node", "list") if node["draining"]]
    check("no node is left drained", not draining, draining)
    return result


def replace_a_dead_host(site, load, is_short):
    # The host that dies has the leader.
    run(*site.command("move-leader", "replica-2"), env=site.env)
    with load.crash():
        site.machines.destroy(FIRST[1])
        if is_short:
            # Connections to the host then fail after 3 s, and not only when they time out.
            run("ip", "neigh", "flush", "all")
        else:
            until("another replica leads", lambda: site.attempt("put", "elected", "yes").returncode == 0)
            refused = site.attempt("cluster", "restart", "replica-1", *site.flags)
            check("a restart that would cost the quorum is refused", refused.returncode == 4 and "quorum" in refused.stderr, refused)
        change(site, "start replica-4", "replace", FIRST[1], ADDRESSES[3])
    nodes = sorted(node["node"] for node in site.json("node", "list", "--all"))
    check("the dead processes are forgotten", nodes == [f"{role}-{n}" for role in ("dispatcher", "jobmaster") for n in (1, 3, 4)], nodes)
    if site.is_secured:
        revoked = sorted(row["name"] for row in site.json("cluster", "cert", "list") if row["status"] == "revoked")
        check("their certificates are revoked", revoked == ["dispatcher-2", "jobmaster-2", "replica-2"], revoked)
        lists = {file.read_text() for host in (FIRST[0], ADDRESSES[3]) for file in site.machines.disk(host).glob("**/secrets/*/crl.pem")}
        check("the hosts have the revocation list", lists == {(site.home / "secure/crl.pem").read_text()})


def grow(site):
    words = ("grow", "--replicas", ",".join(ADDRESSES[4:]))
    plan = site.json("cluster", *words, *site.flags, "--dry-run")["steps"]
    check("a dry run only plans", "add replica-6 to the store as a learner" in plan and len(site.replicas()[0]) == 3, plan)
    change(site, "add replica-6", *words)
    voters = site.replicas()[0]
    check("five replicas vote", sorted(voters.values()) == [FIRST[0], FIRST[2], *ADDRESSES[3:]], voters)


def checksum(binaries):
    return " ".join(run("cksum", binaries / "metastored").split()[:2])


def try_and_roll_back(site, binaries, old):
    place = site.machines.place
    lay_out(place / "metastore-old", *old)
    for release, expected in (("new.tar", [binaries, old[0], old[0]]), ("metastore-old", [old[0]] * 3)):
        site.json("cluster", "upgrade", place / release, "replica-1", *site.flags)
        running = sorted(site.servers(FIRST[0]).values())
        check(f"one replica has moved to {release}", running == sorted(map(checksum, expected)), running)


def upgrade_one_host(site, binaries):
    lay_out(release := site.machines.place / "metastore-new", binaries, SOURCE)
    before = site.servers(FIRST[0])
    change(site, "restart replica", "upgrade", release, FIRST[0])
    after = site.servers(FIRST[0])
    check("each process of the host is a new one", len(after) == 3 and not after.keys() & before.keys(), (before, after))


def upgrade(site, binaries, old):
    place = site.machines.place
    lay_out(place / "metastore-new", binaries, SOURCE)
    run("tar", "-cf", place / "new.tar", "-C", place, "metastore-new")
    try_and_roll_back(site, binaries, old)
    change(site, "restart replica", "upgrade", place / "new.tar")
    running = [found for host in site.machines.processes for found in site.servers(host).values()]
    check("all 11 processes run the new binary", running == [checksum(binaries)] * 11, running)
    check("this machine has the new scripts", (site.home / "bin/lib.sh").read_text() == (SOURCE / "deploy/lib.sh").read_text())
    again = site.json("cluster", "upgrade", place / "new.tar", *site.flags, "--dry-run")["steps"]
    check("a second upgrade would restart nothing", not any("restart" in step for step in again), again)


def restart(site):
    def processes():
        return {(host, pid) for host in site.machines.processes for pid in site.servers(host)}

    before, (hosts, leader) = processes(), site.replicas()
    plan = [step for step in site.json("cluster", "restart", *site.flags, "--dry-run")["steps"] if step.startswith("restart replica")]
    check("the leader is the last replica to restart", len(plan) == len(hosts) and plan[-1].endswith(leader), plan)
    result = change(site, "restart jobmaster", "restart")
    check("no replica restarted twice", all(name.startswith("jobmaster") for name in result["restarted"]), result)
    after = processes()
    check("every process is a new one", len(after) == len(before) and not after & before, (before, after))


def shrink(site):
    change(site, "remove replica", "shrink", FIRST[0], "replica-5")
    check("the removed hosts run nothing", not site.servers(FIRST[0]) and not site.servers(ADDRESSES[4]))
    change(site, "add replica-7", "replace", "replica-3", FIRST[2])
    voters = site.replicas()[0]
    check("a replica is replaced on its own host", voters == {"replica-4": ADDRESSES[3], "replica-6": ADDRESSES[5], "replica-7": FIRST[2]}, voters)
    if not site.is_systemd:
        started = run(site.home / "bin/start-cluster.sh", env=site.env)
        check("the start scripts know the new processes", started.count("is already running") == len(started.splitlines()) == 7, started)


def campaign(place, variant, binaries, old):
    print(f"== {variant}", flush=True)
    place.mkdir(parents=True)
    machines = Machines(place)
    try:
        site = Site(machines, old or (binaries, SOURCE), binaries / "metactl", "secured" in variant, "systemd" in variant)
        load = Load(site, SOURCE / "examples/hello.jar", pause=0.2 if old else 1)
        replace_a_dead_host(site, load, is_short=not old)
        grow(site)
        if old:
            upgrade(site, binaries, old)
            restart(site)
            shrink(site)
        else:
            upgrade_one_host(site, binaries)
        load.verify([f"{host}:2379" for host in site.replicas()[0].values()])
    finally:
        machines.stop()
    # The logs of a failed campaign stay.
    shutil.rmtree(place, ignore_errors=True)


def main():
    leave_the_host_network()
    scratch, binaries, *old = (Path(word).resolve() for word in sys.argv[1:5])
    for variant in sys.argv[5:] or (VARIANTS if old else VARIANTS[:1]):
        shutil.rmtree(scratch / variant, ignore_errors=True)
        campaign(scratch / variant, variant, binaries, old)


if __name__ == "__main__":
    main()
