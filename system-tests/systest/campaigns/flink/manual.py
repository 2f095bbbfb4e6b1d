"""Follows the manual's pages on Flink jobs, with their own commands and the files in examples/.

    python3 -m systest.campaigns.flink.manual FLINK_HOME METASTORED DIR [PART]...

It runs these parts; the default is walkthrough and guides:

- guides: Getting started, and the pages on deployments, applications and resources.
- walkthrough: the Kafka pipeline. Kafka and then MinIO are killed, and each must raise an alert that reaches a webhook and resolves.
- dry-run: the walk-through up to its dry run, and then only the syntax of its commands. It starts no JVM.

The pages name fixed ports, so this runs in a network namespace of its own, and `mvn` is a function that copies earlier downloads.
The server is unsecured, because the pages start `metastored standalone`.
"""
import json
import os
import re
import secrets
import shutil
import sys
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from systest.harness.checks import check, check_quietly, until
from systest.harness.flink import line_of
from systest.harness.maven import KAFKA_CONNECTOR, S3_FILE_SYSTEM, fetch_jar, fetch_kafka
from systest.harness.namespaces import leave_the_host_network
from systest.harness.pages import WITHIN, Shell, steps
from systest.harness.paths import ROOT, path_arguments
from systest.harness.services import Kafka, Minio

GETTING_STARTED = "learn/getting-started.md"
GUIDES = ["jobs/deployments.md", "jobs/flink-applications.md", "jobs/resources.md"]
WALKTHROUGH = "jobs/walkthrough.md"
DEPLOYMENT = USER = "orders"
KAFKA_PASSWORD = secrets.token_hex(12)
KAFKA_PORT, S3_PORT, WEBHOOK_PORT = 9092, 9000, 5001
MAVEN = 'mvn() { local IFS=: artifact; read -ra artifact <<< "$3"; install -D -t "${4#*=}" "$JARS/${artifact[1]}-${artifact[2]}.jar"; }'


class Storage(Minio):
    ACCESS_KEY = USER
    SECRET_KEY = secrets.token_hex(12)


class Webhook:
    """Receives the notifications of Alertmanager, and appends them to `log`."""

    def __init__(self, stack: ExitStack, log: Path) -> None:
        # The status and the summary of each alert of the deployment, by its name.
        self.alerts: dict[str, tuple[str, str]] = {}
        alerts = self.alerts

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                with open(log, "ab") as file:
                    file.write(body)
                for alert in json.loads(body)["alerts"]:
                    if alert["labels"].get("deployment") == DEPLOYMENT:
                        alerts[alert["labels"]["alertname"]] = (alert["status"], alert["annotations"]["summary"])
                self.send_response_only(200)
                self.end_headers()

        server = stack.enter_context(HTTPServer(("127.0.0.1", WEBHOOK_PORT), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)

    def firing(self) -> dict[str, str]:
        return {name: summary for name, (status, summary) in self.alerts.copy().items() if status == "firing"}


class ManualReader:
    """Opens shells in a directory that looks like a clone, with a Flink in target/ as if get-flink.sh had downloaded it."""

    def __init__(self, home: Path, program: Path, scratch: Path) -> None:
        self.home, self.program, self.scratch = home, program, scratch
        self.artifacts = [S3_FILE_SYSTEM[line_of(home)], *KAFKA_CONNECTOR[line_of(home)]]

    def shell(self, stack: ExitStack, jars: list[Path]) -> Shell:
        clone, downloads = self.scratch / "clone", self.scratch / "jars"
        shutil.rmtree(self.scratch, ignore_errors=True)
        flink = clone / "target" / self.home.name
        for part in ("bin", "conf", "lib", "opt", "plugins"):
            is_linkable = part != "conf" and self.home.stat().st_dev == self.scratch.parent.stat().st_dev
            shutil.copytree(self.home / part, flink / part, copy_function=os.link if is_linkable else shutil.copy)
        for folder in ("deploy", "integrations"):
            (clone / folder).symlink_to(ROOT / folder)
        shutil.copytree(ROOT / "examples", clone / "examples")
        downloads.mkdir()
        # The reader has another cluster, which the pages must not use. A command that reads this context fails.
        (clone / ".config/metastore").mkdir(parents=True)
        (clone / ".config/metastore/context.toml").write_text("the context of another cluster\n")
        for artifact, jar in zip(self.artifacts, jars):
            (downloads / "{1}-{2}.jar".format(*artifact.split(":"))).symlink_to(jar)
        shell = Shell(stack, clone, {name: os.environ[name] for name in ("JAVA_HOME", "JVM_ARGS", "TMPDIR") if name in os.environ} | {
            "PATH": f"{self.program.parent}:{os.environ['PATH']}", "HOME": str(clone), "JARS": str(downloads),
            "KAFKA_PASSWORD": KAFKA_PASSWORD, "S3_SECRET_KEY": Storage.SECRET_KEY, "AWS_EC2_METADATA_DISABLED": "true",
        })
        shell.run(MAVEN)
        return shell


def guides(stack: ExitStack, reader: ManualReader) -> None:
    # Both pages create the deployment `count`, and its state outlives it. So each has its own cluster.
    with ExitStack() as first:
        shell = reader.shell(first, [])
        for anchor in ("add-flink", "deploy-a-flink-job", "upgrade-the-job", "clean-up"):
            shell.follow(f"{GETTING_STARTED}#{anchor}")
    shell = reader.shell(stack, [])
    shell.follow(f"{GETTING_STARTED}#add-flink")
    for page in GUIDES:
        shell.follow(page)


def walkthrough(stack: ExitStack, reader: ManualReader) -> None:
    # Closed after the shell, so that Flink stops before its services do.
    services = stack.enter_context(ExitStack())
    shell = reader.shell(stack, [fetch_jar(artifact) for artifact in reader.artifacts])
    login = f'org.apache.kafka.common.security.plain.PlainLoginModule required username="{USER}" password="{KAFKA_PASSWORD}"'
    kafka = Kafka(services, reader.scratch, KAFKA_PORT, {
        "listener.security.protocol.map": "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name": "PLAINTEXT", "sasl.enabled.mechanisms": "PLAIN", "sasl.mechanism.inter.broker.protocol": "PLAIN",
        "listener.name.plaintext.plain.sasl.jaas.config": f'{login} user_{USER}="{KAFKA_PASSWORD}";',
        "auto.create.topics.enable": "true", "broker.session.timeout.ms": "9000",
    })
    storage = Storage(services, reader.scratch, S3_PORT)
    webhook = Webhook(services, reader.scratch / "webhook.json")
    followed = []

    def follow(*anchors: str) -> None:
        for anchor in anchors:
            shell.follow(f"{WALKTHROUGH}#{anchor}")
            followed.extend(steps(f"{WALKTHROUGH}#{anchor}"))

    follow("prepare-a-server", "store-the-passwords", "check-the-files", "deploy")
    check("Kafka rejects another password", shell.run("KAFKA_PASSWORD=wrong kafka -L")[0] != 0)
    check("the state is on S3", any(storage.objects.rglob("_metadata")), storage.objects)
    follow("upgrade", "a-broken-upgrade", "set-up-alerts")
    for service, name in ((kafka, "kafka"), (storage, "s3")):
        service.process.kill()
        service.process.wait()
        follow(f"{name}-fails")
        firing = until(f"the webhook gets an alert without {name}", lambda: webhook.firing() or None, WITHIN)
        check(f"the alerts name the deployment: {firing}", all(DEPLOYMENT in summary for summary in firing.values()))
        service.start()
        follow(f"{name}-returns")
        until(f"the webhook hears that the alerts are resolved with {name}", lambda: not webhook.firing(), WITHIN)

    # The comparison with the page ignores numbers.
    shown = [step for step in steps(WALKTHROUGH) if step.command.startswith("kafka -C")][-1]
    check("the totals are exact", (printed := shell.run(shown.command)[1]) == shown.shown, printed)
    seen = shell.transcript.read_text() + (reader.scratch / "webhook.json").read_text()
    check("no output has a password", KAFKA_PASSWORD not in seen and Storage.SECRET_KEY not in seen)
    follow("clean-up")
    check("every command of the page has run", followed == steps(WALKTHROUGH))


def dry_run(stack: ExitStack, reader: ManualReader) -> None:
    # A dry run only hashes the connector, so any JAR stands in for the downloads.
    shell = reader.shell(stack, [ROOT / "examples/hello.jar"] * len(reader.artifacts))
    for anchor in ("prepare-a-server", "store-the-passwords", "check-the-files"):
        shell.follow(f"{WALKTHROUGH}#{anchor}")
    for command, _ in steps(WALKTHROUGH):
        if command.startswith("sed -i"):
            before = shell.run("cat *.sql *.yml")
            check_quietly("the edit changes a file", shell.run(command)[0] == 0 and shell.run("cat *.sql *.yml") != before, command)
            code, printed = shell.run("metactl deployment apply -f orders.yaml --dry-run")
            check_quietly("the edited files are accepted", code == 0, printed)
    for page in (GETTING_STARTED, *GUIDES, WALKTHROUGH):
        for command, _ in steps(page):
            if command.startswith("metactl "):
                # The parser rejects an unknown word before it reaches `--help`. After a JAR, the flag would be the job's argument.
                code, printed = shell.run(re.split(r" (?:\||examples/)", command)[0] + " --help")
                check_quietly(f"metactl accepts a command of {page}", code == 0, f"{command}: {printed}")
    rules = (ROOT / "deploy/monitoring/alerts.yml").read_text()
    for alert in set(re.findall(r"\bMetastore[A-Z]\w+", (ROOT / "docs" / WALKTHROUGH).read_text())):
        check_quietly("the page names only alerts that exist", f"alert: {alert}\n" in rules, alert)


def main() -> None:
    parts = {"guides": guides, "walkthrough": walkthrough, "dry-run": dry_run}
    chosen = sys.argv[4:] or ["walkthrough", "guides"]
    home, program, scratch = path_arguments()
    readers = {name: ManualReader(home, program, scratch / name) for name in chosen}
    if "walkthrough" in readers:
        fetch_kafka()
        for artifact in readers["walkthrough"].artifacts:
            fetch_jar(artifact)
    leave_the_host_network()
    scratch.mkdir(parents=True, exist_ok=True)
    for name, reader in readers.items():
        with ExitStack() as stack:
            parts[name](stack, reader)
    print(f"manual: {len(chosen)} passed, 0 failed")


if __name__ == "__main__":
    main()
