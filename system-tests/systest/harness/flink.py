"""Copies installations of Flink, and compiles jobs against them."""
import os
import shutil
import subprocess
import zipfile
from collections.abc import Iterable, Sequence
from pathlib import Path

from systest.harness.paths import JOB_SOURCES, ROOT

INSTALL = ROOT / "integrations/flink-ha/install.sh"


def line_of(home: Path) -> str:
    """Returns the first two numbers of an installation's version."""
    version = next(home.glob("lib/flink-dist*.jar")).stem.rsplit("-", 1)[1]
    return version.rsplit(".", 1)[0]


def settings_of(text: str) -> dict[str, str]:
    return dict(line.split(": ", 1) for line in text.splitlines())


def with_plugin(original: Path, home: Path) -> dict[str, str]:
    """Copies a Flink installation and installs the plugin there. Returns the settings that the script printed."""
    home.mkdir(parents=True)
    for part in ("bin", "conf", "lib", "opt"):
        is_linkable = part != "conf" and original.stat().st_dev == home.stat().st_dev
        shutil.copytree(original / part, home / part, copy_function=os.link if is_linkable else shutil.copy)
    return settings_of(subprocess.run([INSTALL, home], stdout=subprocess.PIPE, text=True, check=True).stdout)


def compile_java(home: Path, classes: Path, sources: Iterable[Path], libraries: Iterable[Path] = ()) -> None:
    class_path = ":".join(map(str, [home / "lib/*", *libraries]))
    backports = list(JOB_SOURCES.glob("flink-1.18/*.java")) if line_of(home) == "1.18" else []
    options = ["-J-XX:TieredStopAtLevel=1", "--release", "11", "-nowarn", "-proc:none"]
    subprocess.run(["javac", *options, "-cp", class_path, "-d", classes, *sources, *backports], check=True)


def write_jar(jar: Path, classes: Path, main_class: str | None = None) -> Path:
    """Packs the files below `classes`. The jar program would start a JVM for that."""
    entry = f"Main-Class: {main_class}\r\n" if main_class else ""
    with zipfile.ZipFile(jar, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("META-INF/MANIFEST.MF", f"Manifest-Version: 1.0\r\n{entry}\r\n")
        for file in sorted(filter(Path.is_file, classes.rglob("*"))):
            archive.write(file, file.relative_to(classes))
    return jar


def build_job(home: Path, scratch: Path, sources: Sequence[Path], libraries: Iterable[Path] = ()) -> Path:
    """Returns a JAR whose name and main class are those of the first source."""
    name = sources[0].stem
    classes = scratch / f"classes-{name}"
    compile_java(home, classes, sources, libraries)
    return write_jar(scratch / f"{name}.jar", classes, name)


def compile_jobs(home: Path, scratch: Path) -> dict[str, Path]:
    """Returns a JAR for each program in `JOB_SOURCES`, by its main class. Each JAR has the classes of all."""
    classes, sources = scratch / "classes", sorted(JOB_SOURCES.glob("*.java"))
    compile_java(home, classes, sources)
    return {source.stem: write_jar(scratch / f"{source.stem}.jar", classes, source.stem) for source in sources}
