"""What the programs beside it share: a real Flink cluster on loopback, and how to ask over HTTP."""
import json
import os
import random
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
import zipfile
from contextlib import contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
from systest.harness.own_faults import check_logs

HERE = Path(__file__).resolve().parent
WITHIN = 90
SLOTS = 8
PACKAGES = [
    "lang", "net", "io", "nio", "lang.reflect", "text", "time", "util", "util.concurrent",
    "util.concurrent.atomic", "util.concurrent.locks",
]
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# For the dispatchers of secured clusters, by their URLs: openers with the admin's certificate.
AS_ADMIN = {}
ELECTED = b"DefaultDispatcherRunner was granted leadership"


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def read(answer):
    body = answer.read()
    try:
        return json.loads(body or b"{}")
    except ValueError:
        return body.decode(errors="replace")


def ask(url, method="GET", body=None, kind="application/json", within=20):
    """Status and JSON of an answer, or its text if it is none; None if nobody answers."""
    request = urllib.request.Request(url, data=body, method=method, headers={"Content-Type": kind})
    try:
        with AS_ADMIN.get(f"{request.type}://{request.host}", DIRECT).open(request, timeout=within) as answer:
            return answer.status, read(answer)
    except urllib.error.HTTPError as error:
        return error.code, read(error)
    except OSError:
        return None, None


def until(what, look, within=WITHIN, every=0.2):
    """The first answer of `look` that is not None or False."""
    end = time.monotonic() + within
    while time.monotonic() < end:
        found = look()
        if found not in (None, False):
            return found
        time.sleep(every)
    raise SystemExit(f"FAILED: not within {within} s: {what}")


def check(what, holds, said=""):
    if not holds:
        raise SystemExit(f"FAILED: {what}: {said}")
    print(f"ok: {what}", flush=True)


def check_quietly(what, holds, said):
    if not holds:
        raise SystemExit(f"FAILED: {what}: {said}")


def upload(url, jar):
    """The id of a JAR that a dispatcher takes."""
    boundary = "part-of-the-tour"
    head = f'--{boundary}\r\nContent-Disposition: form-data; name="f"; filename="{jar.name}"\r\n\r\n'
    body = head.encode() + jar.read_bytes() + f"\r\n--{boundary}--\r\n".encode()
    kind = f"multipart/form-data; boundary={boundary}"

    def send():
        status, response = ask(f"{url}/jars/upload", "POST", body, kind)
        return None if status == 503 else response

    uploaded = until("an upload", send)
    return uploaded["filename"].rsplit("/", 1)[-1]


def compile_jobs(home, place):
    classes = place / "classes"
    libraries = Path(home, "lib", "*")
    sources = sorted((HERE / "jobs").glob("*.java"))
    more = list((HERE / "jobs/flink-1.18").glob("*.java")) if any(Path(home, "lib").glob("flink-dist-1.18*")) else []
    subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "--release", "11", "-nowarn", "-proc:none", "-cp", libraries, "-d", classes, *sources, *more],
                   check=True)
    jars = {}
    for source in sources:
        jars[source.stem] = place / f"{source.stem}.jar"
        # The jar program would start a JVM for each.
        with zipfile.ZipFile(jars[source.stem], "w", zipfile.ZIP_DEFLATED) as jar:
            jar.writestr("META-INF/MANIFEST.MF", f"Manifest-Version: 1.0\r\nMain-Class: {source.stem}\r\n\r\n")
            for file in sorted(classes.rglob("*.class")):
                jar.write(file, file.relative_to(classes))
    return jars


class Flink:
    """A JobManager and a TaskManager; or, to be available, two JobManagers of which ZooKeeper elects one.

    With the settings `elected_by`, there are two JobManagers and no ZooKeeper of its own. `more` overrides settings.
    """

    def __init__(self, home, place, is_available=False, elected_by=None, more=None):
        self.home, self.place, self.processes, self.began = Path(home), place, {}, {}
        self.ports = {"jobmanager": free_port()}
        if is_available or elected_by:
            self.ports = {f"jobmanager-{n}": free_port() for n in (1, 2)}
        self.urls = [f"http://127.0.0.1:{port}" for port in self.ports.values()]
        self.url = self.urls[0]
        conf = place / "conf"
        shutil.copytree(self.home / "conf", conf, dirs_exist_ok=True)
        opens = " ".join(f"--add-opens=java.base/java.{name}=ALL-UNNAMED" for name in PACKAGES)
        opens += " --add-opens=java.base/sun.nio.ch=ALL-UNNAMED"
        local = "127.0.0.1"
        settings = {
            "env.java.opts.all": opens, "jobmanager.rpc.address": local, "jobmanager.rpc.port": free_port(),
            "jobmanager.bind-host": local, "jobmanager.memory.process.size": "1024m", "taskmanager.bind-host": local,
            "taskmanager.host": local, "taskmanager.numberOfTaskSlots": SLOTS,
            "taskmanager.memory.process.size": "1024m", "rest.address": local, "rest.bind-address": local,
            "io.tmp.dirs": place / "tmp", "execution.checkpointing.savepoint-dir": (place / "savepoints").as_uri(),
        }
        if is_available:
            settings |= self.elections(conf)
        if elected_by:
            settings |= {"jobmanager.rpc.port": 0, **elected_by}
        settings |= more or {}
        (place / "tmp").mkdir(exist_ok=True)
        name = "flink-conf.yaml" if (conf / "flink-conf.yaml").exists() else "config.yaml"
        (conf / name).write_text("".join(f"{key}: {value}\n" for key, value in settings.items()))
        self.environment = {**os.environ, "FLINK_CONF_DIR": str(conf), "FLINK_LOG_DIR": str(place)}
        try:
            for what, args in [("zookeeper", ["1"])] * is_available + [(name, []) for name in [*self.ports, "taskmanager"]]:
                self.start(what, *args)
            until("Flink serves", self.is_whole)
        except BaseException:
            self.end()
            raise

    def elections(self, conf):
        """ZooKeeper's own settings are written; Flink's are returned. Results of jobs are kept for good."""
        client, peer, leader = free_port(), free_port(), free_port()
        lines = ["tickTime=1000", "initLimit=10", "syncLimit=5", f"dataDir={self.place}/zookeeper",
                 f"clientPort={client}", "clientPortAddress=127.0.0.1", "admin.enableServer=false",
                 f"server.1=127.0.0.1:{peer}:{leader}"]
        (conf / "zoo.cfg").write_text("\n".join(lines) + "\n")
        return {
            "high-availability.type": "zookeeper", "high-availability.zookeeper.quorum": f"127.0.0.1:{client}",
            "high-availability.storageDir": (self.place / "available").as_uri(),
            "high-availability.zookeeper.client.session-timeout": 6000,
            "job-result-store.delete-on-commit": "false", "application-result-store.delete-on-commit": "false",
        }

    def is_whole(self):
        return all((ask(f"{url}/overview")[1] or {}).get("slots-total", 0) >= SLOTS for url in self.urls)

    def start(self, what, *args):
        script = what.split("-")[0]
        if what in self.ports:
            args = ["-D", f"rest.port={self.ports[what]}"]
        log = open(self.place / f"{what}.out", "ab")
        self.began[what] = log.tell()
        command = [self.home / "bin" / f"{script}.sh", "start-foreground", *args]
        self.processes[what] = subprocess.Popen(
            command, env=self.environment, stdout=log, stderr=log, start_new_session=True)

    def kill(self, what):
        process = self.processes.pop(what)
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def leader(self):
        """The JobManager that was elected, by what it wrote since it started."""
        def is_elected(name):
            with open(self.place / f"{name}.out", "rb") as log:
                log.seek(self.began[name])
                return ELECTED in log.read()
        return next((name for name in self.ports if name in self.processes and is_elected(name)), None)

    def jobs(self):
        for url in self.urls:
            if found := ask(f"{url}/jobs")[1]:
                return {job["id"]: job["status"] for job in found.get("jobs", [])}
        return {}

    def end(self):
        for what in list(self.processes):
            self.kill(what)


@contextmanager
def stage(arguments, start, is_available=False):
    """A cluster, ours before it as `start` makes it, and the JARs of all jobs, for `FLINK_HOME METASTORED DIR`."""
    home, program, place = (Path(argument).resolve() for argument in arguments)
    shutil.rmtree(place, ignore_errors=True)
    place.mkdir(parents=True)
    jars = compile_jobs(home, place)
    flink, ours = Flink(home, place, is_available), None
    try:
        ours = start(program, flink, place)
        yield flink, ours, jars
    finally:
        try:
            if ours:
                ours.stop()
        finally:
            flink.end()


class Metastore:
    """A replica, and a dispatcher that hosts the JobMasters. Without a Flink home JobManagers run main()."""

    def __init__(self, program, flink, place, home=None, more=None):
        place.mkdir(exist_ok=True)
        settings = {"engine": "flink", "engine.flink.rest": ",".join(flink.urls)} | ({"engine.flink.home": home} if home else {})
        flags = [f"--set={key}={value}" for key, value in (settings | (more or {})).items()]
        self.program, self.cluster = program, Ours(program, None, place, flags, size=(1, 1, 0))
        self.url, self.context, self.stop = self.cluster.dispatchers[0], self.cluster.context, self.cluster.stop

    @classmethod
    def that_submits(cls, program, flink, place):
        """With Flink's own client."""
        return cls(program, flink, place, flink.home)

    def start(self):
        for name in ("replica-1", "dispatcher-1"):
            self.cluster.script("start", name)

    def kill(self):
        for name in ("dispatcher-1", "replica-1"):
            self.cluster.kill(name)

    def run(self, trigger, jar, *args, **more):
        """Starts a JAR."""
        request = {"triggerId": trigger, "jarId": upload(self.url, jar), "programArgsList": list(args), **more}
        status, said = ask(f"{self.url}/run-async", "POST", json.dumps(request).encode())
        check(f"{trigger} is taken", status == 200, said)

    def look(self, trigger):
        return ask(f"{self.url}/run-async/{trigger}")[1] or {}

    def completed(self, trigger):
        done = lambda: (run := self.look(trigger)).get("status", {}).get("id") == "COMPLETED" and run
        return until(f"{trigger} completes", done)

    def state(self, job):
        return (ask(f"{self.url}/jobs/{job}/status")[1] or {}).get("status")

    def job(self, trigger):
        run = self.completed(trigger)
        check(f"{trigger} has a job", "jobid" in run["operation"], run)
        return run["operation"]["jobid"]


class Standalone(Metastore):
    """Ours in one process, for benchmarks. It is unsecured, as the Flink that they compare it with is."""

    def __init__(self, program, flink, place, home=None):
        place.mkdir(exist_ok=True)
        settings = {"data-dir": place / "data", "engine": "flink", "engine.flink.rest": ",".join(flink.urls)}
        settings |= {f"listen.{port}": f"127.0.0.1:{free_port()}" for port in ("client", "peer", "node", "rest")}
        if home:
            settings["engine.flink.home"] = home
        self.program, self.endpoint, self.url = program, settings["listen.client"], f"http://{settings['listen.rest']}"
        command = [program, "standalone", *(word for key, value in settings.items() for word in ("--set", f"{key}={value}"))]
        self.log = place / "metastored.log"
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        until("the dispatcher serves", lambda: ask(f"{self.url}/overview")[0] == 200)

    def stop(self):
        self.process.terminate()
        self.process.wait()
        check_logs([self.log])


class Ours:
    """Three replicas, two dispatchers, two JobMaster processes, started by the project's own script.

    The cluster is secured and its jobs are sandboxed, unless `unsecured` says why not. Jobs may write to `shared`. `stop` fails if
    the logs show a fault that matches no regular expression in `injected`.
    """

    def __init__(self, program, flink, place, flags=(), size=(3, 2, 2), unsecured=None):
        self.bin, self.dir, self.shared, self.injected = place / "bin", place / "cluster", place / "shared", []
        self.bin.mkdir()
        self.shared.mkdir()
        self.shared.chmod(0o777)
        if not unsecured:
            sandbox = {"mode": "confined", "write-paths": self.shared, "pass-env": "AWS_EC2_METADATA_DISABLED"}
            flags = ["--secure", *(f"--set=job.sandbox.{key}={value}" for key, value in sandbox.items()), *flags]
        for file in [*(HERE.parents[1] / "deploy").glob("*.sh"), program, program.parent / "metactl"]:
            shutil.copy(file, self.bin)
        settings = {
            "engine": "flink", "engine.flink.rest": ",".join(flink.urls), "engine.flink.home": flink.home,
            "node.lease": "3s", "node.keep-alive": "500ms", "node.lease.margin": "500ms",
        } if flink else {}
        size = ["--replicas", str(size[0]), "--dispatchers", str(size[1]), "--jobmasters", str(size[2])]
        said = self.script("start", *size, *flags, *(f"--set={key}={value}" for key, value in settings.items()))
        facts = dict(line.split("=", 1) for line in said.splitlines() if "=" in line)
        self.dispatchers = facts.get("dispatchers", "").split(",")
        self.endpoints = facts["endpoints"].split(",")
        self.context, self.ca = facts.get("context"), facts.get("ca")
        if not unsecured:
            tls = ssl.create_default_context(cafile=self.ca)
            tls.load_cert_chain(*(Path(self.context).with_name(name) for name in ("tls.crt", "tls.key")))
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
            AS_ADMIN.update(dict.fromkeys(self.dispatchers, opener))

    def stop(self):
        self.script("stop")
        check_logs(self.dir.glob("*.log"), self.injected)

    def script(self, *args):
        args = [piece for arg in args for piece in (arg.split("=", 1) if arg.startswith("--set=") else [arg])]
        done = subprocess.run([self.bin / "local-cluster.sh", *args, "--dir", self.dir], capture_output=True, text=True)
        check_quietly(f"local-cluster.sh {args[0]}", done.returncode == 0, done.stdout + done.stderr)
        return done.stdout

    def kill(self, name):
        """Its name, for `start`; of the leader the one it has."""
        said = self.script("kill", name)
        if name != "leader":
            return name
        endpoint = said.split("endpoint ", 1)[1].split()[0]
        return f"replica-{self.endpoints.index(endpoint) + 1}"

    def forever(self, jar, flink):
        """The job of a run that goes on, all of whose tasks run."""
        body = json.dumps({"triggerId": "forever", "jarId": upload(self.any(), jar)}).encode()
        check_quietly("a run is taken", ask(f"{self.any()}/run-async", "POST", body)[0] == 200, "")
        run = lambda: (ask(f"{self.any()}/run-async/forever")[1] or {}).get("operation") or {}
        job = until("its job is there", lambda: run().get("jobid"))
        jobs = lambda: ask(f"{flink.urls[0]}/jobs/overview")[1]["jobs"]
        until("its tasks run", lambda: {one["jid"]: one["tasks"]["running"] for one in jobs()}.get(job))
        return job

    def any(self):
        return random.choice(self.dispatchers)
