"""Runs `bin/flink` through a secured cluster, with a token and with a certificate.

    python3 -m systest.campaigns.flink.secured FLINK_HOME METASTORED DIR

The commands are those of docs/operate/secure-cluster.md. metactl must be beside METASTORED; openssl and keytool are needed.
"""
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

from systest.harness.checks import WITHIN, check
from systest.harness.cluster import Cluster
from systest.harness.flink import compile_jobs
from systest.harness.paths import make_empty, path_arguments
from systest.harness.processes import Command
from systest.harness.session import SessionCluster

PASSWORD = "changeit"


def run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=WITHIN).stdout.strip()


def main() -> None:
    if missing := [tool for tool in ("openssl", "keytool") if not shutil.which(tool)]:
        raise SystemExit(f"FAILED: {missing[0]} is not on PATH")
    home, program, scratch = path_arguments()
    make_empty(scratch)
    jars = compile_jobs(home, scratch)
    with ExitStack() as stack:
        flink = SessionCluster(stack, home, scratch)
        cluster = Cluster(stack, program, scratch, replicas=3, dispatchers=2, nodes=2, session=flink)
        secure, metactl = cluster.dir / "secure", cluster.metactl
        trust, keys, alice = flink.scratch / "trust.p12", flink.scratch / "alice.p12", secure / "users/alice"
        run("keytool", "-importcert", "-noprompt", "-alias", "metastore", "-file", secure / "ca.crt",
            "-keystore", trust, "-storepass", PASSWORD)
        run(metactl, "cluster", "cert", "issue", "alice", "--role", "submitter", "--dir", secure)
        run("openssl", "pkcs12", "-export", "-in", alice / "tls.crt", "-inkey", alice / "tls.key", "-out", keys,
            "-passout", f"pass:{PASSWORD}")
        server = {"truststore": trust, "truststore-password": PASSWORD}
        mutual = server | {
            "enabled": "true", "authentication-enabled": "true",
            "keystore": keys, "keystore-password": PASSWORD, "key-password": PASSWORD,
        }

        def submit(settings: dict[str, object], role: str | None = None) -> tuple[bool, str]:
            environment = dict(flink.environment)
            if role:
                token = run(metactl, "--context", cluster.context, "token", "create", role, "--role", role)
                environment["FLINK_REST_CLIENT_HEADERS"] = f"Authorization:Bearer {token}"
            flags = [f"-Dsecurity.ssl.rest.{key}={value}" for key, value in settings.items()]
            host, port = cluster.url.removeprefix("https://").split(":")
            by_keys = [f"-Drest.address={host}", f"-Drest.port={port}"]
            address = by_keys if "enabled" in settings else ["-m", cluster.url]
            command: Command = [flink.home / "bin/flink", "run", *address, *flags, "-Drest.retry.max-attempts=1",
                                jars["FinishJob"]]
            done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=WITHIN, check=False)
            return done.returncode == 0, done.stdout + done.stderr

        check("flink run with a certificate", *submit(mutual))
        # Flink 1.18 cannot send a header.
        if not any(flink.home.glob("lib/flink-dist-1.18*")):
            check("flink run with a token", *submit(server, "submitter"))
            passed, output = submit(server, "viewer")
            check("a viewer's flink run is rejected", not passed and "viewer" in output, output)
        accepted = set(flink.jobs())
        passed, output = submit(server | {"enabled": "true"})
        check("flink run without a credential is rejected", not passed and set(flink.jobs()) == accepted, output)


if __name__ == "__main__":
    main()
