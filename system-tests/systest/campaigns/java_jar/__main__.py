"""Runs each program of programs.py by hand with `java -jar`, and as a job with and without the sandbox.

Their exit codes, output, uncaught exceptions and written files must be equal.
"""
import argparse
import hashlib
import os
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from systest.campaigns.java_jar.programs import JAR, PROBES, THIRD_PARTY, Program, compile_probe, install, write_files
from systest.harness.checks import check, check_quietly
from systest.harness.cluster import Cluster
from systest.harness.processes import Command

# In seconds, for each command.
TIMEOUT = 120
# The directory in which programs write.
WRITTEN = "out"


@dataclass(frozen=True)
class Result:
    exit_code: int
    output: str
    # The first line of each uncaught exception.
    exceptions: list[str]
    # The digest of each written file, by path.
    written: dict[str, str]


def result_of(exit_code: int, output: str, errors: str, directory: Path) -> Result:
    exceptions = [line for line in errors.splitlines() if line.startswith("Exception in thread")]
    files = [path for path in (directory / WRITTEN).rglob("*") if path.is_file()]
    written = {str(path.relative_to(directory)): hashlib.sha256(path.read_bytes()).hexdigest() for path in files}
    return Result(exit_code, output, exceptions, written)


def execute(command: Command, directory: Path, variables: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {"LC_ALL": "C.UTF-8"} | (variables or {})
    return subprocess.run(command, cwd=directory, env=environment, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8",
                          timeout=TIMEOUT, check=False)


def run_by_hand(program: Program, directory: Path) -> Result:
    # The Java that a node chooses.
    java = Path(os.environ["JAVA_HOME"], "bin/java") if os.environ.get("JAVA_HOME") else "java"
    command: Command = [java, *program.properties, *program.options, "-jar", JAR, *program.arguments]
    done = execute(command, directory, program.variables | {"STEPS": program.steps})
    return result_of(done.returncode, done.stdout, done.stderr, directory)


class Job:
    """Runs a program from its directory on a cluster."""

    def __init__(self, cluster: Cluster, name: str, program: Program, directory: Path) -> None:
        self.cluster, self.name, self.program, self.directory = cluster, name, program, directory

    def metactl(self, *words: str | Path) -> subprocess.CompletedProcess[str]:
        return execute([*self.cluster.admin_command, *words], self.directory)

    def create_package(self) -> str:
        content, package = self.directory / "package", f"{self.name}:1.0.0"
        write_files(content, self.program.packaged)
        if self.program.is_class_of_package:
            shutil.copy(self.directory / JAR, content)
        created = self.metactl("icp", "create", package, content)
        check_quietly("the package is created", created.returncode == 0, created.stderr)
        return package

    def submit(self) -> subprocess.CompletedProcess[str]:
        program = self.program
        variables = program.variables | {"STEPS": program.steps} | ({"POOL": "1"} if program.has_pool else {})
        words = [*program.flags, *program.properties, *(f"--env={name}={value}" for name, value in variables.items())]
        words += [f"--file={entry}" for entry in sorted({Path(path).parts[0] for path in program.files})]
        if program.options:
            words.append(f"-Denv.java.opts.all={' '.join(program.options)}")
        if program.packaged:
            words += ["-C", self.create_package()]
        words += ["-c", "Probe", "--"] if program.is_class_of_package else [JAR]
        return self.metactl("run", "submit", "--trigger-id", self.name, "--wait", *words, *program.arguments)

    def result(self) -> Result:
        history = self.cluster.request(f"/run-async/{self.name}/history")[1]
        exit_code = history["attempts"][-1]["exit-code"]
        check_quietly("the exit code decides the outcome", (history["state"] == "FINISHED") == (exit_code == 0), history)
        fetched = self.directory / "fetched"
        fetched.mkdir()
        self.metactl("run", "files", self.name, WRITTEN, "--to", fetched)
        output, errors = (self.metactl("run", "logs", self.name, *flags).stdout for flags in ([], ["--stderr"]))
        return result_of(exit_code, output, errors, fetched)

    def compare(self, reference: Result, what: str) -> None:
        submitted = self.submit()
        is_admitted = self.cluster.request(f"/run-async/{self.name}")[0] == 200
        if self.program.rejection:
            check(f"{what}: is rejected", not is_admitted and self.program.rejection in submitted.stderr, submitted.stderr)
            return
        check_quietly(f"{what}: is admitted", is_admitted, submitted.stderr)
        if self.program.failure:
            has_failed = submitted.stdout.startswith("FAILED")
            check(f"{what}: fails with its cause", has_failed and self.program.failure in submitted.stdout, submitted.stdout)
            return
        result = self.result()
        check(f"{what}: agrees with java -jar", result == reference, f"\n{reference}\n{result}\n{submitted.stdout}{submitted.stderr}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("metastored", type=lambda text: Path(text).resolve())
    parser.add_argument("--short", action="store_true", help="leave out the programs from Maven Central")
    args = parser.parse_args()
    # Jobs run as another user, and must reach the node's directory.
    os.umask(0o022)
    scratch = Path(tempfile.mkdtemp(prefix="java-jar-"))
    scratch.chmod(0o755)
    classes = compile_probe(scratch)

    failures = 0
    with ExitStack() as stack:
        clusters = {
            "sandbox": Cluster(stack, args.metastored, scratch / "secured"),
            "no sandbox": Cluster(stack, args.metastored, scratch / "unsecured", unsecured="it is compared with the sandbox"),
        }
        for number, program in enumerate(PROBES if args.short else PROBES + THIRD_PARTY):
            name = f"program-{number}"
            install(program, classes, scratch / name / "by hand")
            reference = run_by_hand(program, scratch / name / "by hand")
            check_quietly(f"{program.name}: does something by hand", reference != Result(0, "", [], {}), reference)
            for kind, cluster in clusters.items():
                install(program, classes, scratch / name / kind)
                try:
                    Job(cluster, name, program, scratch / name / kind).compare(reference, f"{program.name} ({kind})")
                except (SystemExit, subprocess.TimeoutExpired) as failure:
                    print(failure, flush=True)
                    failures += 1
    check("every job agrees with java -jar, or is rejected", failures == 0, f"{failures} do not; the logs are in {scratch}")
    # Nodes store their packages read-only.
    subprocess.run(["chmod", "-R", "u+w", scratch], check=True)
    shutil.rmtree(scratch)


if __name__ == "__main__":
    main()
