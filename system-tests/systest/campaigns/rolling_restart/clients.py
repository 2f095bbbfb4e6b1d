"""Installs the clients, and returns the command of each writer."""
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from systest.harness.paths import ROOT, make_empty
from systest.harness.processes import Command, run_quietly

WRITERS = Path(__file__).parent / "writers"
TOUR = ROOT / "raft-tests/conformance/clients"
PYTHON_PACKAGES = ["aetcd==1.0.0", "grpcio", "grpcio-tools"]


def go(version: str, tools: Path) -> Command:
    source = tools / f"go-{version}"
    make_empty(source)
    shutil.copy(WRITERS / "_go/main.go", source)
    for step in ("mod init writer", f"mod edit -require=go.etcd.io/etcd/client/v3@v{version}", "build -mod=mod -o writer ."):
        subprocess.run(["go", *step.split()], cwd=source, check=True, capture_output=True)
    return [source / "writer"]


def python(tools: Path) -> Path:
    program = tools / "python/bin/python"
    if not program.exists():
        run_quietly(sys.executable, "-m", "venv", tools / "python")
    run_quietly(program, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *PYTHON_PACKAGES)
    return program


def c_library(name: str, tools: Path) -> Command:
    return [python(tools), WRITERS / "c_library.py", name]


def jetcd(tools: Path) -> Command:
    run_quietly("mvn", "--batch-mode", "-f", TOUR / "pom.xml", "dependency:copy-dependencies", f"-DoutputDirectory={tools}/java")
    return ["java", "-cp", f"{tools}/java/*", WRITERS / "Writer.java"]


def rust(tools: Path) -> Command:
    # The crate's build needs protoc, and Python's package has one.
    protoc = tools / "protoc"
    protoc.write_text(f'#!/bin/sh\nexec "{python(tools)}" -m grpc_tools.protoc "$@"\n')
    protoc.chmod(0o755)
    build: Command = ["cargo", "build", "--quiet", "--bin=writer", "--manifest-path", TOUR / "rust/Cargo.toml", "--target-dir", tools / "rust"]
    subprocess.run(build, env=os.environ | {"PROTOC": str(protoc)}, check=True)
    return [tools / "rust/debug/writer"]


CLIENTS: dict[str, Callable[[Path], Command]] = {
    "go-3.7.3": partial(go, "3.7.3"),
    "go-3.5.0": partial(go, "3.5.0"),
    "grpcio": partial(c_library, "grpcio"),
    "aetcd": partial(c_library, "aetcd"),
    "jetcd": jetcd,
    "etcd-client": rust,
}
