"""Checks that the plugin's verdict on an upgrade is that of a real restore.

    python3 -m systest.campaigns.flink.pairs FLINK_HOME METASTORED DIR [SCHEDULER]...
"""
import shutil
import subprocess
import sys

from systest.harness.checks import check
from systest.harness.flink import with_plugin
from systest.harness.paths import JOB_SOURCES, path_arguments
from systest.harness.session import PACKAGES

SOURCES = JOB_SOURCES / "moving"


def main() -> None:
    original, _, scratch = path_arguments()
    shutil.rmtree(scratch, ignore_errors=True)
    with_plugin(original, scratch / "flink")
    class_path = ["-cp", f"{scratch}/flink/lib/*:{scratch}/classes"]
    javac = ["javac", "-J-XX:TieredStopAtLevel=1", "-nowarn", "-proc:none", *class_path, "-d", str(scratch / "classes")]
    subprocess.run([*javac, SOURCES / "Pairs.java", SOURCES / "Programs.java"], check=True)
    opens = [f"--add-opens=java.base/java.{name}=ALL-UNNAMED" for name in PACKAGES]
    java = ["java", "-XX:TieredStopAtLevel=1", f"-Djava.io.tmpdir={scratch}", "-Dlog4j2.level=OFF", *opens, *class_path]
    for scheduler in sys.argv[4:] or ["default", "adaptive"]:
        done = subprocess.run([*java, "metastore.flink.Pairs", SOURCES / "pairs.txt", scratch, scheduler], timeout=1800, check=False)
        check(f"with the {scheduler} scheduler, every verdict is that of the restore", done.returncode == 0)


if __name__ == "__main__":
    main()
