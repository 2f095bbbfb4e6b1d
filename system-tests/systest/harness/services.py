"""Starts MinIO and a Kafka broker on loopback."""
import shutil
import socket
import subprocess
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from systest.harness.checks import check_quietly, until
from systest.harness.flink import line_of
from systest.harness.maven import S3_FILE_SYSTEM, fetch_jar, fetch_kafka
from systest.harness.processes import free_port, launch
from systest.harness.rest import http_request

# These JVMs are mostly idle, so the optimizing compiler and a parallel collector would only slow their start.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m"]


class Minio:
    """An S3 server with one bucket."""

    BUCKET = "flink"
    ACCESS_KEY = "conformance"
    SECRET_KEY = "conformance-secret"

    def __init__(self, stack: ExitStack, scratch: Path, port: int | None = None) -> None:
        check_quietly("minio is on PATH", shutil.which("minio"), "install conda-forge's minio-server")
        address = f"127.0.0.1:{port or free_port()}"
        self.url = f"http://{address}"
        # Each object is a directory of its name in here.
        self.objects = scratch / "minio" / self.BUCKET
        variables = {"MINIO_ROOT_USER": self.ACCESS_KEY, "MINIO_ROOT_PASSWORD": self.SECRET_KEY}
        variables |= {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
        command = ["minio", "server", "--address", address, "--certs-dir", str(scratch / "minio-certs"), str(self.objects.parent)]
        self.launch = partial(launch, stack, command, scratch / "minio.log", variables)
        self.start()
        signed = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{self.ACCESS_KEY}:{self.SECRET_KEY}"]
        create = ["curl", "--silent", "--fail", "--noproxy", "*", *signed, "--request", "PUT", f"{self.url}/{self.BUCKET}"]
        until("MinIO has a bucket", lambda: subprocess.run(create, check=False).returncode == 0)

    def start(self) -> None:
        self.process = self.launch()
        until("MinIO serves", lambda: http_request(f"{self.url}/minio/health/cluster")[0] == 200)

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

    def __init__(self, stack: ExitStack, scratch: Path, port: int | None = None, more: dict[str, str] | None = None) -> None:
        self.class_path = str(fetch_kafka() / "*")
        self.port, controller = port or free_port(), f"127.0.0.1:{free_port()}"
        self.address = f"127.0.0.1:{self.port}"
        settings = {
            "node.id": 1, "process.roles": "broker,controller", "log.dirs": scratch / "kafka",
            "listeners": f"PLAINTEXT://{self.address},CONTROLLER://{controller}",
            "controller.listener.names": "CONTROLLER", "controller.quorum.voters": f"1@{controller}",
            "auto.create.topics.enable": "false", "broker.session.timeout.ms": 60_000,
            "offsets.topic.replication.factor": 1, "offsets.topic.num.partitions": 1,
            "transaction.state.log.replication.factor": 1, "transaction.state.log.num.partitions": 1,
            "transaction.state.log.min.isr": 1,
        } | (more or {})
        config, log = scratch / "kafka.properties", scratch / "kafka.log"
        config.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        java = [*JAVA, "-cp", self.class_path]
        storage = ["kafka.tools.StorageTool", "format", "--cluster-id", "bWV0YXN0b3JlLWthZmthMQ", "--config", str(config)]
        check_quietly("Kafka's storage is formatted", launch(stack, [*java, *storage], log).wait() == 0, log)
        self.launch = partial(launch, stack, [*java, "kafka.Kafka", str(config)], log)
        self.start()

    def start(self) -> None:
        self.process = self.launch()
        until("Kafka listens", self.listens, within=180)

    def listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0
