"""Downloads JARs with Maven, once.

`python3 -m systest.harness.maven FLINK_HOME` downloads what the campaigns recovery and scripts need, so that they can then run
without a network.
"""
import shutil
import subprocess
import sys
from pathlib import Path

from systest.harness.flink import line_of
from systest.harness.paths import ROOT

DOWNLOADS = ROOT / "target/conformance/maven"
KAFKA = ["org.apache.kafka:kafka_2.13:3.9.1", "org.slf4j:slf4j-simple:1.7.36"]
# By the line of Flink.
S3_FILE_SYSTEM = {"1.20": "org.apache.flink:flink-s3-fs-presto:1.20.0", "2.3": "org.apache.flink:flink-s3-fs-presto:2.3.0"}
KAFKA_CONNECTOR = {
    "1.20": ["org.apache.flink:flink-connector-kafka:3.4.0-1.20", "org.apache.kafka:kafka-clients:3.4.0"],
    "2.3": ["org.apache.flink:flink-sql-connector-kafka:5.0.0-2.2"],
}
# Flink's SQL client needs it, and the package on PyPI lacks it.
SQL_GATEWAY = {"1.20": "org.apache.flink:flink-sql-gateway:1.20.3", "2.3": "org.apache.flink:flink-sql-gateway:2.3.0"}


def maven(*args: str) -> None:
    DOWNLOADS.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mvn", "--batch-mode", "--quiet", *args], cwd=DOWNLOADS, check=True)


def fetch_jar(artifact: str) -> Path:
    """Returns the JAR of `GROUP:NAME:VERSION[:jar:CLASSIFIER]`, which it downloads once."""
    _, name, version, *variant = artifact.split(":")
    jar = DOWNLOADS / ("-".join([name, version, *variant[1:]]) + ".jar")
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


if __name__ == "__main__":
    for artifacts in (S3_FILE_SYSTEM, SQL_GATEWAY):
        fetch_jar(artifacts[line_of(Path(sys.argv[1]))])
