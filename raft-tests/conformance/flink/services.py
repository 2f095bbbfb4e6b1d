#!/usr/bin/env python3
"""Starts MinIO and a Kafka broker on loopback, and downloads the JARs that Flink needs for them.

`services.py FLINK_HOME` only downloads what recovery.py and scripts.py need, so that they can then run without a network.
"""
import os
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from scene import HERE, ask, check_quietly, free_port, until

DOWNLOADS = HERE.parents[2] / "target/conformance/maven"
KAFKA = ["org.apache.kafka:kafka_2.13:3.9.1", "org.slf4j:slf4j-simple:1.7.36"]
# By the line of Flink.
S3_FILE_SYSTEM = {"1.20": "org.apache.flink:flink-s3-fs-presto:1.20.0", "2.3": "org.apache.flink:flink-s3-fs-presto:2.3.0"}
KAFKA_CONNECTOR = {
    "1.20": ["org.apache.flink:flink-connector-kafka:3.4.0-1.20", "org.apache.kafka:kafka-clients:3.4.0"],
    "2.3": ["org.apache.flink:flink-sql-connector-kafka:5.0.0-2.2"],
}
# Flink's SQL client needs it, and the package on PyPI lacks it.
SQL_GATEWAY = {"1.20": "org.apache.flink:flink-sql-gateway:1.20.3", "2.3": "org.apache.flink:flink-sql-gateway:2.3.0"}
# These JVMs are mostly idle, so the optimizing compiler and a parallel collector would only slow their start.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m"]


def line_of(home: Path) -> str:
    """Returns the first two numbers of an installation's version."""
    version = next(home.glob("lib/flink-dist*.jar")).stem.rsplit("-", 1)[1]
    return version.rsplit(".", 1)[0]


def maven(*args: str) -> None:
    DOWNLOADS.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mvn", "--batch-mode", "--quiet", *args], cwd=DOWNLOADS, check=True)


def fetch_jar(artifact: str) -> Path:
    """Returns the JAR of `GROUP:NAME:VERSION`, which it downloads once."""
    _, name, version = artifact.split(":")
    jar = DOWNLOADS / f"{name}-{version}.jar"
    if not jar.exists():
        maven("dependency:copy", f"-Dartifact={artifact}", f"-DoutputDirectory={DOWNLOADS}")
    return jar


def fetch_libraries(name: str, artifacts: list[str]) -> Path:
    """Returns a directory with the artifacts and their dependencies, which it downloads once."""
    def coordinates(artifact: str) -> str:
        group, name, version = artifact.split(":")
        return f"<groupId>{group}</groupId><artifactId>{name}</artifactId><version>{version}</version>"

    libraries = DOWNLOADS / f"{name}-{artifacts[0].split(':')[2]}"
    if not libraries.exists():
        partial = DOWNLOADS / f"{name}-partial"
        shutil.rmtree(partial, ignore_errors=True)
        partial.mkdir(parents=True)
        dependencies = "".join(f"<dependency>{coordinates(artifact)}</dependency>" for artifact in artifacts)
        (partial / "pom.xml").write_text(
            f"<project><modelVersion>4.0.0</modelVersion>{coordinates('metastore:libraries:0')}"
            f"<dependencies>{dependencies}</dependencies></project>")
        maven("--file", str(partial), "dependency:copy-dependencies", f"-DoutputDirectory={partial}")
        partial.rename(libraries)
    return libraries


def fetch_kafka() -> Path:
    return fetch_libraries("kafka", KAFKA)


def launch(stack: ExitStack, command: list[str], log: Path, variables: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
    """Starts a process that is killed when `stack` closes."""
    with open(log, "ab") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, env=os.environ | (variables or {}))
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


class Minio:
    """An S3 server with one bucket."""

    BUCKET = "flink"
    ACCESS_KEY = "conformance"
    SECRET_KEY = "conformance-secret"

    def __init__(self, stack: ExitStack, place: Path, port: int | None = None) -> None:
        check_quietly("minio is on PATH", shutil.which("minio"), "install conda-forge's minio-server")
        address = f"127.0.0.1:{port or free_port()}"
        self.url = f"http://{address}"
        # Each object is a directory of its name in here.
        self.objects = place / "minio" / self.BUCKET
        variables = {"MINIO_ROOT_USER": self.ACCESS_KEY, "MINIO_ROOT_PASSWORD": self.SECRET_KEY}
        variables |= {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
        command = ["minio", "server", "--address", address, "--certs-dir", str(place / "minio-certs"), str(self.objects.parent)]
        self.launch = lambda: launch(stack, command, place / "minio.log", variables)
        self.start()
        signed = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{self.ACCESS_KEY}:{self.SECRET_KEY}"]
        create = ["curl", "--silent", "--fail", "--noproxy", "*", *signed, "--request", "PUT", f"{self.url}/{self.BUCKET}"]
        until("MinIO has a bucket", lambda: subprocess.run(create, check=False).returncode == 0)

    def start(self) -> None:
        self.process = self.launch()
        until("MinIO serves", lambda: ask(f"{self.url}/minio/health/cluster")[0] == 200)

    def install(self, home: Path) -> dict[str, str]:
        """Adds the S3 file system to a Flink installation, and returns the settings for this server."""
        plugin = home / "plugins/s3"
        plugin.mkdir(parents=True)
        shutil.copy(fetch_jar(S3_FILE_SYSTEM[line_of(home)]), plugin)
        return {
            "s3.endpoint": self.url, "s3.path.style.access": "true",
            "s3.access-key": self.ACCESS_KEY, "s3.secret-key": self.SECRET_KEY,
        }


class Kafka:
    """One process that is broker and controller. `more` overrides its settings."""

    def __init__(self, stack: ExitStack, place: Path, port: int | None = None, more: dict[str, str] | None = None) -> None:
        self.class_path = str(fetch_kafka() / "*")
        self.port, controller = port or free_port(), f"127.0.0.1:{free_port()}"
        self.address = f"127.0.0.1:{self.port}"
        settings = {
            "node.id": 1, "process.roles": "broker,controller", "log.dirs": place / "kafka",
            "listeners": f"PLAINTEXT://{self.address},CONTROLLER://{controller}",
            "controller.listener.names": "CONTROLLER", "controller.quorum.voters": f"1@{controller}",
            "auto.create.topics.enable": "false", "broker.session.timeout.ms": 60_000,
            "offsets.topic.replication.factor": 1, "offsets.topic.num.partitions": 1,
            "transaction.state.log.replication.factor": 1, "transaction.state.log.num.partitions": 1,
            "transaction.state.log.min.isr": 1,
        } | (more or {})
        config, log = place / "kafka.properties", place / "kafka.log"
        config.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        java = [*JAVA, "-cp", self.class_path]
        storage = ["kafka.tools.StorageTool", "format", "--cluster-id", "bWV0YXN0b3JlLWthZmthMQ", "--config", str(config)]
        check_quietly("Kafka's storage is formatted", launch(stack, [*java, *storage], log).wait() == 0, log)
        self.launch = lambda: launch(stack, [*java, "kafka.Kafka", str(config)], log)
        self.start()

    def start(self) -> None:
        self.process = self.launch()
        until("Kafka listens", self.listens, within=180)

    def listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0


if __name__ == "__main__":
    for artifacts in (S3_FILE_SYSTEM, SQL_GATEWAY):
        fetch_jar(artifacts[line_of(Path(sys.argv[1]))])
