"""Restores the cluster that `packaged` has installed with `metactl cluster restore`.

The short form restores a local backup in place, and kills the command once. The full form uses an encrypted backup in MinIO: in
place with three kills, with a dead host, and onto wiped hosts. Its deployment must keep its state each time.

Run as a module, it installs a cluster of its own first.
"""
import argparse
import json
import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

from systest.campaigns.operations import packaged
from systest.campaigns.operations.installation import Client
from systest.campaigns.operations.machines import ADDRESSES, ADMIN, FIRST, Machines, until_on_hosts
from systest.campaigns.operations.packaged import fails
from systest.harness.checks import check
from systest.harness.paths import ROOT

DATA = "/data/metastore"
BUCKET = "s3://backups/metastore"
# Only the administration machine can reach this server.
S3 = {
    "AWS_ENDPOINT_URL": "http://127.0.0.1:9000", "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_ACCESS_KEY_ID": "operations", "AWS_SECRET_ACCESS_KEY": "operations-secret",
}
MINIO = """sudo systemd-run --setenv MINIO_ROOT_USER="$1" --setenv MINIO_ROOT_PASSWORD="$2" --setenv MINIO_BROWSER=off \
    --setenv MINIO_UPDATE=off --setenv HOME=/root /srv/shared/minio server --address 127.0.0.1:9000 /srv/shared/objects"""
CREATE_BUCKET = 'curl --silent --fail --aws-sigv4 aws:amz:us-east-1:s3 --user "$1:$2" --request PUT http://127.0.0.1:9000/backups'


def kill_at(ctl: Client, step: str, *words: str) -> None:
    """Kills a command of `metactl cluster` when it announces a step."""
    with subprocess.Popen(ctl.command("cluster", *words), stderr=subprocess.PIPE, text=True, start_new_session=True) as command:
        printed = ""
        for line in command.stderr or []:
            printed += line
            if line.startswith(step):
                os.killpg(command.pid, signal.SIGKILL)
                break
    check(f"{words[0]} was killed at '{step}'", command.returncode == -signal.SIGKILL, printed)


def restore(ctl: Client, *words: str) -> dict[str, Any]:
    """Completes a restore, and checks the state in which it leaves the cluster."""
    result: dict[str, Any] = ctl.json("cluster", "restore", *words)
    check("the cluster is frozen, and has the backup's data", result["frozen"] and ctl.run("get", "marker", "--print-value-only") == "saved")
    # A node also starts JVMs of its own, for its class data archive.
    script = f"pgrep -a java | grep -E 'command=Hello|ClusterEntryPoint|TaskManagerRunner' || true; find {DATA} -name '*.replaced-*' -prune -o ! -user metastore -print"
    found = [ctl.machines.on(host, script) for host in ctl.machines.servers]
    check("no job runs, and root has left no file but the replaced data", not any(found), found)
    return result


def all_pids(ctl: Client) -> list[list[str]]:
    return [packaged.main_pids(ctl.machines, host) for host in ctl.machines.servers]


def short(ctl: Client) -> None:
    ctl.run("backup", "save", "backups")
    ctl.run("put", "marker", "later")
    kill_at(ctl, "restore the store", "restore", "backups", "--force")
    result = restore(ctl, "backups", "--force")
    check("every host has kept its data", sorted(result["kept"]) == sorted(ctl.machines.servers), result)
    ctl.run("cluster", "unfreeze", "--resume")
    packaged.host_of_job(ctl, "command=Hello")


def save_to_minio(ctl: Client) -> str:
    """Returns the URL of the backup."""
    machines, minio = ctl.machines, shutil.which("minio")
    check("minio is on PATH", minio, "install conda-forge's minio-server")
    shutil.copy(str(minio), machines.shared / "minio")
    keys = S3["AWS_ACCESS_KEY_ID"], S3["AWS_SECRET_ACCESS_KEY"]
    machines.on(ADMIN, MINIO, *keys)
    until_on_hosts("MinIO has a bucket", lambda: machines.try_on(ADMIN, CREATE_BUCKET, *keys).returncode == 0)
    ctl.env |= S3
    machines.on(ADMIN, "age-keygen -o backup.key; echo hunter2 | metactl secret put password")
    return str(ctl.json("backup", "save", BUCKET, "--recipient", machines.on(ADMIN, "age-keygen -y backup.key"))["backup"])


def rejections(ctl: Client) -> None:
    machines, before = ctl.machines, all_pids(ctl)

    def attempt(*words: str) -> subprocess.CompletedProcess[str]:
        return ctl.attempt("cluster", "restore", *words)

    fails("an encrypted backup needs its key", attempt(BUCKET, "--force"), "pass --identity")
    fails("a cluster with data needs --force", attempt(BUCKET, "--identity", "backup.key"), "pass --force")
    fails("a context of another cluster is not ignored", attempt(BUCKET, "--force", "--endpoints", "10.0.0.9:2379"), "directory of another")
    plan = ctl.json("cluster", "restore", BUCKET, "--identity", "backup.key", "--dry-run")["steps"]
    check("a dry run says what would stop", any("stop all processes" in step for step in plan), plan)
    fails("a host that is up cannot be left out", attempt(BUCKET, "--force", "--without", machines.servers[0]), "is up")
    shutil.copytree(ROOT / "crates/programs/backup/testdata/backup-v1", machines.shared / "foreign")
    fails("a backup of another cluster is rejected", attempt("/srv/shared/foreign", "--force"), "--allow-other-cluster")
    ctl.run("backup", "copy", BUCKET, "/srv/shared/plain", "--identity", "backup.key")
    wrong = machines.try_on(machines.servers[0], f"metactl backup restore /srv/shared/plain --work-dir {DATA}/dispatcher/work")
    fails("backup restore names the right work-dir", wrong, f"jobmaster.toml sets {DATA}/jobmaster-")
    machines.on(ADMIN, 'for file in /srv/shared/plain/*/files/*; do chmod u+w "$file"; echo >> "$file"; done')
    fails("a damaged backup is rejected", attempt("/srv/shared/plain", "--force"), "damaged")
    check("nothing has stopped", all_pids(ctl) == before)


def resume_deployment(ctl: Client, count: int) -> int:
    """Unfreezes the cluster. The deployment had reached `count` before. Returns a count that a checkpoint has."""
    ctl.run("cluster", "unfreeze", "--resume")
    first = until_on_hosts("the application counts again", lambda: packaged.counts(ctl), every=2)[0]
    check(f"it has kept its state: it had {count}, and continues at {first}", first > count)
    return checkpointed_count(ctl)


def checkpointed_count(ctl: Client) -> int:
    count = until_on_hosts("the application counts", lambda: packaged.counts(ctl), every=2)[-1]

    def completed() -> set[Path]:
        return set((ctl.machines.shared / "flink").glob("**/chk-*/_metadata"))

    # The first checkpoint may have begun before that count.
    for _ in range(2):
        before = completed()
        until_on_hosts("a checkpoint completes", lambda before=before: completed() - before, every=1)
    return int(count)


def in_place(ctl: Client) -> dict[str, Any]:
    machines, words = ctl.machines, (BUCKET, "--identity", "backup.key", "--force")
    first, second, _ = machines.servers
    # One replica gets a separate directory for its log, and the data of another is a mount point.
    machines.on(first, f"""echo 'wal-dir = "{DATA}/wal"' >> /etc/metastore/replica.toml; systemctl restart metastore-replica""")
    machines.on(second, f"""systemctl stop metastore-replica; data=$(echo {DATA}/replica-?); mv $data /root/data; mkdir $data
        mount -t tmpfs tmpfs $data; cp -a /root/data/. $data; systemctl start metastore-replica""")
    until_on_hosts("the store serves", lambda: ctl.attempt("put", "marker", "later").returncode == 0)
    identities = [machines.on(host, f"cksum < {DATA}/replica-?/identity") for host in machines.servers]

    kill_at(ctl, "set aside", "restore", *words)
    for other in (("install",), ("restart",), ("restore", "/srv/shared/foreign", "--force")):
        fails(f"cluster {other[0]} is rejected meanwhile", ctl.attempt("cluster", *other), "is unfinished")
    enabled = machines.try_on(first, f"systemctl is-enabled {packaged.UNITS}").stdout.split()
    check("a reboot would start nothing", enabled == ["disabled"] * 3, enabled)
    # The hosts have the backup by now, so neither the key nor the bucket is needed.
    kill_at(ctl, "restore the store", "restore", BUCKET)
    kill_at(ctl, "start dispatcher", "restore", BUCKET)
    result = restore(ctl, *words)
    kept = [machines.on(host, f"cksum < {DATA}/replica-?.replaced-*/data/identity") for host in machines.servers]
    check("each host has kept its replica's data", kept == identities and machines.on(first, f"ls {DATA}/*.replaced-*/wal"), kept)
    journal = machines.on(first, "journalctl --output cat --all")
    is_clean = "receive_backup" in journal and not any(secret in journal for secret in ("AGE-SECRET", S3["AWS_SECRET_ACCESS_KEY"]))
    check("the commands that sudo has logged have no credential", is_clean)
    return result


def with_a_dead_host(ctl: Client, backup: str, count: int) -> int:
    machines, words = ctl.machines, (backup, "--identity", "backup.key", "--force")
    dead, new = machines.servers[0], ADDRESSES[4]
    revision = ctl.json("put", "marker", "later")["header"]["revision"]
    machines.destroy(dead)
    fails("a host that is down is not left out silently", ctl.attempt("cluster", "restore", *words), f"--without {dead}")
    result = restore(ctl, *words, "--without", dead)
    check("a second restore of the backup repeats no revision", result["revision"] > revision, result)
    check("the list starts with the dead host", dead in result["checks"][0], result)
    count = resume_deployment(ctl, count)
    machines.boot(new)
    machines.on(new, packaged.MOUNT)
    ctl.run("cluster", "replace", dead, new)
    until_on_hosts("the cluster is healthy", lambda: packaged.is_healthy(ctl), every=1)
    return count


def onto_wiped_hosts(ctl: Client, backup: str) -> None:
    machines, hosts = ctl.machines, list(ctl.machines.servers)
    for host in hosts:
        machines.destroy(host)
    machines.boot(*hosts)
    for host in hosts:
        machines.on(host, packaged.MOUNT)
    words: tuple[str, ...] = (backup, "--identity", "backup.key")
    fails("empty hosts need the release", ctl.attempt("cluster", "restore", *words), "--release")
    words += ("--release", packaged.package_file(machines))
    fails("and the Flink that the cluster had", ctl.attempt("cluster", "restore", *words), "--flink-state-dir /mnt/shared/flink")
    words += ("--flink", "/srv/flink", "--flink-state-dir", "/mnt/shared/flink")
    kill_at(ctl, "send the backup", "restore", *words)
    result = restore(ctl, *words)
    check("empty hosts have nothing to keep", not result["kept"] and "secrets" not in json.dumps(result["checks"]), result)


def full(ctl: Client) -> None:
    count = checkpointed_count(ctl)
    backup = save_to_minio(ctl)
    rejections(ctl)
    in_place(ctl)
    count = resume_deployment(ctl, count)
    count = with_a_dead_host(ctl, backup, count)
    onto_wiped_hosts(ctl, backup)
    resume_deployment(ctl, count)
    until_on_hosts("the cluster is healthy", lambda: packaged.is_healthy(ctl), every=1)
    packages = ctl.run("icp", "list", "--all")
    check("no package is lost", "READY" in packages and "LOST" not in packages, packages)


def campaign(machines: Machines, is_short: bool) -> None:
    """Continues `packaged.campaign`, whose job or deployment is running."""
    ctl = Client(machines, "metactl")
    ctl.run("put", "marker", "saved")
    (short if is_short else full)(ctl)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scratch", type=Path, help="new directory")
    parser.add_argument("--release", type=Path, required=True, help="directory with the packages")
    parser.add_argument("--flink", type=Path, required=True, help="installation of Flink")
    parser.add_argument("--short", action="store_true")
    args = parser.parse_args()
    with Machines(args.scratch.resolve(), {"/srv/release": args.release.resolve(), "/srv/flink": args.flink.resolve()}) as machines:
        machines.boot(*FIRST)
        for host in machines.servers:
            machines.on(host, packaged.MOUNT)
        ctl = Client(machines, "metactl")
        packaged.install(ctl, args.short)
        if args.short:
            ctl.run("run", "submit", "--trigger-id", "service", "/usr/share/metastore/examples/hello.jar", "86400")
        else:
            machines.on(ADMIN, 'echo "$1" > count.yaml; metactl deployment apply -f count.yaml', packaged.DEPLOYMENT)
        campaign(machines, args.short)


if __name__ == "__main__":
    main()
