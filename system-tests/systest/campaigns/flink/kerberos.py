"""Keeps a deployment's state in HDFS under Kerberos through kills and upgrades, with the settings of docs/jobs/move-a-job.md.

    python3 -m systest.campaigns.flink.kerberos FLINK_HOME METASTORED DIR
"""
import os
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

from systest.harness.checks import check, until
from systest.harness.flink import compile_jobs
from systest.harness.maven import fetch_libraries
from systest.harness.paths import make_empty, path_arguments
from systest.harness.processes import free_port, launch
from systest.harness.services import JAVA
from systest.harness.tally import Tally
from systest.harness.testbed import Testbed

HADOOP = ["org.apache.hadoop:hadoop-hdfs:3.5.0", "org.apache.hadoop:hadoop-common:3.5.0", "org.apache.hadoop:hadoop-client:3.5.0"]
REALM = "EXAMPLE.TEST"


def start_kdc(stack: ExitStack, scratch: Path) -> None:
    """Starts MIT's KDC, and writes krb5.conf, hdfs.keytab and flink.keytab."""
    address = f"127.0.0.1:{free_port()}"
    (scratch / "krb5.conf").write_text(
        f"[libdefaults]\ndefault_realm = {REALM}\ndns_lookup_kdc = false\ndns_lookup_realm = false\nudp_preference_limit = 1\n"
        f"[realms]\n{REALM} = {{\nkdc = {address}\n}}\n")
    (scratch / "kdc.conf").write_text(
        f"[realms]\n{REALM} = {{\ndatabase_name = {scratch}/principals\nkey_stash_file = {scratch}/stash\n"
        f"kdc_listen = {address}\nkdc_tcp_listen = {address}\n}}\n")
    variables = {"KRB5_CONFIG": str(scratch / "krb5.conf"), "KRB5_KDC_PROFILE": str(scratch / "kdc.conf")}
    commands = [["kdb5_util", "create", "-s", "-P", "conformance"]]
    for principal, keytab in [("hdfs/localhost", "hdfs"), ("HTTP/localhost", "hdfs"), ("flink", "flink")]:
        commands += [["kadmin.local", "addprinc", "-randkey", principal], ["kadmin.local", "ktadd", "-k", f"{keytab}.keytab", principal]]
    for command in commands:
        subprocess.run(command, cwd=scratch, env=os.environ | variables, stdout=subprocess.DEVNULL, check=True)
    launch(stack, ["krb5kdc", "-n"], scratch / "kdc.log", variables)


def start_hdfs(stack: ExitStack, scratch: Path, libraries: Path) -> str:
    """Starts a NameNode and a DataNode that accept only Kerberos, and returns their URL."""
    url, keytab = f"hdfs://localhost:{free_port()}", scratch / "hdfs.keytab"
    settings = {
        "fs.defaultFS": url, "hadoop.security.authentication": "kerberos", "hadoop.tmp.dir": scratch / "data",
        "dfs.replication": 1, "dfs.permissions.enabled": "false", "dfs.block.access.token.enable": "true",
        "dfs.data.transfer.protection": "authentication", "ignore.secure.ports.for.testing": "true",
        "dfs.datanode.hostname": "localhost", "dfs.web.authentication.kerberos.principal": f"HTTP/localhost@{REALM}",
    }
    for role in ("namenode", "datanode"):
        settings |= {f"dfs.{role}.kerberos.principal": f"hdfs/localhost@{REALM}", f"dfs.{role}.keytab.file": keytab}
    for address in ("namenode.http-address", "datanode.address", "datanode.ipc.address", "datanode.http.address"):
        settings[f"dfs.{address}"] = f"127.0.0.1:{free_port()}"
    properties = "".join(f"<property><name>{key}</name><value>{value}</value></property>\n" for key, value in settings.items())
    conf, log = scratch / "hadoop", scratch / "hdfs.log"
    conf.mkdir()
    # The servers need these directories of their web pages, which Maven's JARs lack.
    for name in ("hdfs", "datanode", "static"):
        (scratch / "webapps" / name).mkdir(parents=True)
    for name in ("core-site.xml", "hdfs-site.xml"):
        (conf / name).write_text(f"<configuration>\n{properties}</configuration>\n")
    (scratch / "log4j.properties").write_text(
        "log4j.rootLogger=INFO,out\nlog4j.appender.out=org.apache.log4j.ConsoleAppender\n"
        "log4j.appender.out.layout=org.apache.log4j.SimpleLayout\n")
    java = [*JAVA, f"-Djava.security.krb5.conf={scratch}/krb5.conf", "-cp", f"{scratch}:{conf}:{libraries}/*"]
    name_node = [*java, "org.apache.hadoop.hdfs.server.namenode.NameNode"]
    check("HDFS is formatted", launch(stack, [*name_node, "-format", "-nonInteractive"], log).wait() == 0, log)
    launch(stack, name_node, log)
    launch(stack, [*java, "org.apache.hadoop.hdfs.server.datanode.DataNode"], log)
    until("the DataNode has registered", lambda: "successfully registered" in log.read_text(), within=180)
    return url


def main() -> None:
    original, program, scratch = path_arguments()
    make_empty(scratch)
    libraries = fetch_libraries("hadoop", HADOOP)
    with ExitStack() as stack:
        start_kdc(stack, scratch)
        node = {"engine.flink.state-dir": start_hdfs(stack, scratch, libraries) + "/flink", "job.sandbox.read-paths": str(libraries)}
        testbed = Testbed(stack, original, program, scratch / "cluster", "application", "file", more_node=node)
        jar = Path(shutil.copy(compile_jobs(testbed.home, testbed.scratch)["Tally"], testbed.cluster.shared))
        tally = Tally(testbed.cluster.admin_command, jar, "tally")
        tally.timeout = 400
        subprocess.run([*tally.command, "secret", "put", "keytab"], input=(scratch / "flink.keytab").read_bytes(), check=True)
        config = {"env.java.opts.all": "-Djava.security.krb5.conf=krb5.conf", "jobmanager.memory.process.size": "900m"}
        login = {"security.kerberos.login.keytab": "flink.keytab", "security.kerberos.login.principal": f"flink@{REALM}"}
        run = {
            "mode": "application", "memory": "1GiB", "config": config | login, "secret-files": {"flink.keytab": "keytab"},
            "files": [str(scratch / "krb5.conf"), str(scratch / "hadoop")],
            "env": {"HADOOP_CLASSPATH": f"{libraries}/*", "HADOOP_CONF_DIR": "hadoop"},
        }
        tally.ok(*tally.write("v1", run), "--wait")
        path = tally.describe()["checkpoint"]["path"]
        check("the checkpoints are in HDFS", path.startswith("hdfs://"), path)
        for victim in ("taskmanager", "jobmanager"):
            starts = len(tally.starts())
            testbed.kill(victim, tally)
            until("the job restarts", lambda starts=starts: len(tally.starts()) > starts, within=240)
            tally.checkpoints_again()
            tally.check_recoveries()
            check(f"the job continues from its checkpoint without its {victim}", tally.starts()[-1].count > 0)
        code, output = tally.ctl(*tally.write("alien", run), "--dry-run", "--plan")
        check("a plan reads the state there", code == 10 and "No operator takes" in output, output)
        code, output = tally.ctl(*tally.write("v2", run | {"config": config}), "--wait")
        check("without the keytab, HDFS rejects a job", code == 10 and "KERBEROS" in output, output)
        tally.ok(*tally.write("v2", run), "--wait")
        tally.check_exact(-1)
        check("an upgrade keeps the state", tally.starts()[-1].version == "v2")
        tally.ok("deployment", "delete", tally.name)


if __name__ == "__main__":
    main()
