"""Installs three empty hosts from the `.deb` of `cargo xtask dist`, as the manual's page on installing does, and runs a job."""
import argparse
from pathlib import Path

from systest.campaigns.operations.installation import Client
from systest.campaigns.operations.machines import ADMIN, FIRST, Machines
from systest.campaigns.operations.packaged import UNITS, package_file
from systest.harness.checks import check


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scratch", type=Path)
    parser.add_argument("--release", type=Path, required=True, help="output directory of cargo xtask dist")
    args = parser.parse_args()

    with Machines(args.scratch.resolve() / "hosts", {"/srv/release": args.release.resolve()}) as machines:
        machines.boot(*FIRST)
        admin = Client(machines, "metactl")
        package = package_file(machines)

        machines.on(ADMIN, f"sudo apt-get install --yes {package}")
        admin.run("cluster", "init", "--hosts", ",".join(FIRST))
        admin.run("cluster", "install", package)

        status = admin.run("cluster", "status", "--check")
        check("the cluster is healthy and secured", "security: secured" in status, status)
        for host in FIRST:
            states = machines.on(host, f"systemctl is-active {UNITS}").split()
            check(f"systemd runs the three processes of {host}", states == ["active"] * 3, states)

        output = admin.run("run", "submit", "--follow", "/usr/share/metastore/examples/hello.jar")
        check("a job has finished", "Goodbye" in output, output)
        machines.check_own_faults()


if __name__ == "__main__":
    main()
