"""Loses all hosts, two of three, and three of five, and brings a stateful deployment back each time.

The hosts have a firewall with only the documented ports. The deployment needs a label and a sandbox path that were set on the hosts.
"""
import argparse
import re
import shutil
from collections.abc import Sequence
from pathlib import Path

from systest.campaigns.operations import packaged
from systest.campaigns.operations.installation import Client, toml
from systest.campaigns.operations.machines import ADDRESSES, ADMIN, FIRST, Machines, mounts_of, until_on_hosts
from systest.campaigns.operations.packaged import fails
from systest.campaigns.operations.restoring import kill_at
from systest.campaigns.operations.workloads import ON_HOSTS, Application, build_jars
from systest.harness.checks import check, skip

FIREWALL = f"""flush ruleset
table inet firewall {{
  chain input {{
    type filter hook input priority 0; policy drop;
    iif lo accept
    ct state established,related accept
    tcp dport {{ 8081, 2379 }} accept
    ip saddr {ADMIN} tcp dport 22 accept
    ip saddr != {ADMIN} tcp dport {{ 2380, 8092, 20000-20999 }} accept
  }}
}}"""
CONFIG = "/etc/metastore/jobmaster.toml"
BY_HAND = {"node.labels": ["pool=blue"], "job.sandbox.write-paths": [ON_HOSTS]}
FLINK = ("--flink", "/srv/flink", "--flink-state-dir", "/mnt/shared/flink")


class Disasters:
    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.ctl = Client(machines, "metactl")
        self.package = packaged.package_file(machines)
        self.tally = Application(self.ctl, "tally", "blue")

    def boot(self, hosts: Sequence[str]) -> None:
        self.machines.boot(*hosts)
        for host in hosts:
            self.machines.on(host, packaged.MOUNT + '; echo "$1" | nft -f -', FIREWALL)

    def lose(self, hosts: Sequence[str], new: Sequence[str]) -> None:
        for host in hosts:
            self.machines.destroy(host)
        self.boot(new)

    def problems(self) -> dict[str, str]:
        report = self.ctl.attempt("doctor", "--production", "--backups", "backups").stdout
        check("doctor has printed its list", "configs" in report, report)
        return dict(re.findall(r"^FAILED +(\w+): (.*)", report, re.MULTILINE))

    def pass_the_checklist(self) -> None:
        self.ctl.run("backup", "save", "backups")
        problems = self.problems()
        if not {"cpu", "memory"} <= set(self.machines.on(ADMIN, "cat /sys/fs/cgroup/cgroup.controllers").split()):
            skip("the item limits", f"this kernel gives containers no controllers: {problems.pop('limits')}")
        check("the cluster passes the checklist", not problems, problems)

    def install(self) -> None:
        self.boot(FIRST)
        self.machines.on(ADMIN, f"sudo apt-get install --yes {self.package}")
        self.ctl.run("cluster", "init", "--hosts", ",".join(FIRST))
        # Each new node would spend half a minute on a class data archive.
        self.machines.on(ADMIN, "echo 'engine.flink.direct-start = false' | tee -a .local/share/metastore/cluster/processes/jobmaster-*/config.toml")
        self.ctl.run("cluster", "install", self.package, *FLINK)
        for host in FIRST:
            self.machines.on(host, f'echo "$1" >> {CONFIG}', toml(BY_HAND))
        check("an edit that only the hosts have fails the checklist", "jobmaster-3" in self.problems().get("configs", ""))
        self.ctl.run("cluster", "restart")

    def start_outside_the_range(self) -> None:
        """Starts the job with ports that the firewall closes, and corrects the range while its processes run."""
        def set_range(ports: str) -> None:
            for host in FIRST:
                self.machines.on(host, f"""sed -i '/listen-range/s/".*"/"{ports}"/' {CONFIG}""")
            self.ctl.run("cluster", "restart", "jobmaster-1", "jobmaster-2", "jobmaster-3")

        set_range("25000-25999")
        self.tally.apply("v1")
        named = r"taskmanager-1 runs on node jobmaster-\d, but has not registered with its JobManager at 10\.0\.0\.\d:25\d\d\d"
        until_on_hosts("the status names the address", lambda: re.search(named, self.tally.ctl("deployment", "describe", "tally")[1]), every=2)
        set_range("20000-20999")
        problems = self.problems()
        check("the checklist sees the running job's ports", "restart deployment tally" in problems.get("ports", ""), problems)
        self.ctl.run("deployment", "restart", "tally")
        self.tally.await_running()

    def unfreeze(self, after: str) -> None:
        starts = len(self.tally.starts())
        self.ctl.run("cluster", "unfreeze", "--resume")
        start = until_on_hosts("the job runs again", lambda: self.tally.starts()[starts:])[0]
        self.tally.checkpoints_again()
        self.tally.await_running()
        self.tally.check_recoveries()
        # This fails if two tasks have ever written at once.
        self.tally.handovers()
        check(f"after {after}, the job continues at {start.count}, and has never run twice", start.count > 0, start)
        until_on_hosts("the cluster is healthy", lambda: self.ctl.attempt("cluster", "status", "--check").returncode == 0, every=1)
        nodes = self.ctl.run("node", "list")
        size = len(self.machines.servers)
        check(f"it has {size} voters, and {size} nodes with their label", len(self.ctl.replicas()[0]) == nodes.count("pool=blue") == size, nodes)
        self.ctl.run("doctor")
        self.pass_the_checklist()

    def lose_all(self) -> None:
        self.pass_the_checklist()
        self.tally.checkpoints_again()
        self.lose(FIRST, FIRST)
        print(self.ctl.run("cluster", "restore", "backups", "--release", self.package, *FLINK))
        self.unfreeze("the loss of all hosts")

    def lose_two_of_three(self) -> None:
        fails("a cluster with a quorum is not recovered", self.ctl.attempt("cluster", "recover", "--force"), "has a quorum")
        for words in ("user add root --no-password", "user grant-role root root", "auth enable"):
            self.ctl.run(*words.split())
        survivor = packaged.host_of_job(self.ctl, "TaskManagerRunner")
        self.machines.on(survivor, "systemctl stop metastore-replica")
        revision = self.ctl.json("put", "unseen", "yes")["header"]["revision"]
        lost = [host for host in FIRST if host != survivor]
        self.lose(lost, lost)
        self.machines.on(survivor, "systemctl start metastore-replica")
        print(self.ctl.run("cluster", "recover", "--force"))
        later = self.ctl.json("put", "later", "yes")["header"]["revision"]
        check("the revision of a lost write is not used again", self.ctl.run("get", "unseen", "--count-only") == "0" and later > revision, later)
        self.unfreeze("the loss of two of three hosts")

    def lose_three_of_five(self) -> None:
        """The first survivor is behind the second. One host gets another address, and the command is killed in each phase."""
        behind, *lost, current, new = ADDRESSES
        self.boot(ADDRESSES[3:5])
        self.ctl.run("cluster", "grow", "--hosts", ",".join(ADDRESSES[3:5]))
        self.machines.on(behind, "systemctl stop metastore-replica")
        self.ctl.run("put", "newest", "yes")
        self.ctl.run("--endpoints", f"{current}:2379", "get", "newest")
        self.lose(lost, [new, *lost[1:]])
        fails("a host that is down must be named", self.ctl.attempt("cluster", "recover", "--force"), f"--replace {lost[0]}=NEW")
        words = ("recover", "--force", "--replace", f"{lost[0]}={new}")
        for step in ("configure dispatcher", "read the survivors", "restore the store", "start dispatcher"):
            kill_at(self.ctl, step, *words)
            fails("other commands are rejected meanwhile", self.ctl.attempt("cluster", "install"), "is unfinished")
        print(self.ctl.run("cluster", *words))
        check("the newest log was chosen", self.ctl.run("get", "newest", "--print-value-only") == "yes")
        kept = [self.machines.try_on(host, "ls /var/lib/metastore/replica-*.replaced-*/data/identity") for host in (behind, current)]
        check("the survivors' data is kept", all(done.returncode == 0 for done in kept), kept)
        self.unfreeze("the loss of three of five hosts")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scratch", type=Path)
    parser.add_argument("--release", type=Path, required=True, help="directory with the .deb")
    parser.add_argument("--flink", type=Path, required=True, help="installation of Flink")
    args = parser.parse_args()
    scratch = args.scratch.resolve() / "hosts"
    shutil.rmtree(scratch, ignore_errors=True)
    with Machines(scratch, mounts_of(args.release, None, args.flink)) as machines:
        build_jars(machines, args.flink.resolve())
        disasters = Disasters(machines)
        with disasters.tally.described_on_failure():
            disasters.install()
            disasters.start_outside_the_range()
            disasters.lose_all()
            disasters.lose_two_of_three()
            disasters.lose_three_of_five()


if __name__ == "__main__":
    main()
