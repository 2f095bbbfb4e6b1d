#!/usr/bin/env python3
"""Checks that the plugin's verdict on an upgrade is that of a real restore: pairs.py FLINK_HOME METASTORED DIR [SCHEDULER]..."""
import shutil
import subprocess
import sys
from pathlib import Path

from ha_cluster import with_plugin
from scene import HERE, PACKAGES, check

SOURCES = HERE / "jobs/moving"


def main() -> None:
    original, _, place = (Path(argument).resolve() for argument in sys.argv[1:4])
    shutil.rmtree(place, ignore_errors=True)
    with_plugin(original, place / "flink")
    class_path = ["-cp", f"{place}/flink/lib/*:{place}/classes"]
    javac = ["javac", "-J-XX:TieredStopAtLevel=1", "-nowarn", "-proc:none", *class_path, "-d", str(place / "classes")]
    subprocess.run([*javac, SOURCES / "Pairs.java", SOURCES / "Programs.java"], check=True)
    opens = [f"--add-opens=java.base/java.{name}=ALL-UNNAMED" for name in PACKAGES]
    java = ["java", "-XX:TieredStopAtLevel=1", f"-Djava.io.tmpdir={place}", "-Dlog4j2.level=OFF", *opens, *class_path]
    for scheduler in sys.argv[4:] or ["default", "adaptive"]:
        done = subprocess.run([*java, "metastore.flink.Pairs", SOURCES / "pairs.txt", place, scheduler], timeout=1800, check=False)
        check(f"with the {scheduler} scheduler, every verdict is that of the restore", done.returncode == 0)


if __name__ == "__main__":
    main()
