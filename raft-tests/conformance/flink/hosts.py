"""Starts a secured cluster whose nodes each have a network namespace, on a bridge in the caller's own namespace."""
import base64
import json
import os
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import suppress
from pathlib import Path

from own_faults import check_logs
from scene import read, until

GATEWAY = "10.77.0.1"
NODES = {f"jobmaster-{number}": f"10.77.0.{10 + number}" for number in (1, 2, 3)}
REPLICAS = {f"replica-{number}": 2369 + 10 * number for number in (1, 2, 3)}
REST = f"https://{GATEWAY}:8081"


def run(*command):
    subprocess.run([str(word) for word in command], check=True, stdout=subprocess.DEVNULL)


def leave_the_host_network():
    """Runs this program again in a network namespace of its own, unless it has one."""
    if "HAS_OWN_NETWORK" not in os.environ:
        os.execvpe("unshare", ["unshare", "--net", sys.executable, *sys.argv], os.environ | {"HAS_OWN_NETWORK": "1"})
    for command in ("link set lo up", "link add br0 up type bridge", f"addr add {GATEWAY}/24 dev br0"):
        run("ip", *command.split())


def jvms(job):
    """The JVMs of a job's attempts, in their order. So a standby JobManager is the last."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_ours = f"\0JOB_ID={job}\0".encode() in (variables := b"\0" + (process / "environ").read_bytes())
            if is_ours and b"org.apache.flink." in (line := (process / "cmdline").read_bytes()) and b"BashJavaUtils" not in line:
                found.append((int(variables.split(b"\0JOB_ATTEMPT=")[1].split(b"\0")[0]), int(process.name)))
    return [process for _, process in sorted(found)]


class Hosts:
    """Three replicas and a dispatcher at the gateway's address, and three nodes with `settings`."""

    def __init__(self, stack, program, place, settings):
        self.program, self.metactl, self.dir = program, program.with_name("metactl"), place / "cluster"
        self.processes, self.networks, self.settings = {}, {}, settings
        # Regular expressions for the faults in the logs that a part causes.
        self.injected = []
        self.context = self.dir / "users/admin/context.toml"
        stack.callback(self.stop)
        hosts = [("--replicas", f"{GATEWAY}:{port}") for port in REPLICAS.values()] + [("--dispatchers", f"{GATEWAY}:8081")]
        hosts += [("--jobmasters", address) for address in NODES.values()]
        run(self.metactl, "cluster", "init", "--dir", self.dir, "--secrets-dir", self.dir / "processes", "--data-dir", place / "data",
            *(word for pair in hosts for word in pair))
        for name in NODES:
            self.connect(name)
        for name in [*REPLICAS, "dispatcher-1", *NODES]:
            self.start(name)
        until("the nodes are registered", lambda: all(name in str(self.ask("/nodes")) for name in NODES))

    def connect(self, name):
        holder = self.networks[name] = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
        until("a namespace", lambda: os.readlink(f"/proc/{holder.pid}/ns/net") != os.readlink("/proc/self/ns/net"))
        run("ip", "link", "add", name, "up", "master", "br0", "type", "veth", "peer", "name", "eth0", "netns", holder.pid)
        for command in ("link set lo up", f"addr add {NODES[name]}/24 dev eth0", "link set eth0 up"):
            run(*self.inside(name), "ip", *command.split())

    def inside(self, name):
        return ["nsenter", "--net", "--target", str(self.networks[name].pid)] if name in self.networks else []

    def start(self, name):
        settings = [word for key, value in self.settings.items() for word in ("--set", f"{key}={value}") if name in NODES]
        command = [self.program, name.split("-")[0], "--config", self.dir / "processes" / name / "config.toml", *settings]
        with open(self.dir.with_name(f"{name}.log"), "ab") as log:
            self.processes[name] = subprocess.Popen([*self.inside(name), *command], stdout=log, stderr=log)

    def kill(self, name):
        self.processes[name].kill()
        self.processes[name].wait()

    def is_ready(self, name):
        port = REPLICAS.get(name) or (8092 if name in NODES else 8081)
        return self.ask("/readyz", url=f"https://{NODES.get(name, GATEWAY)}:{port}")[0] == 200

    def partition(self, name, is_cut):
        """Drops the node's packets silently, or ends that."""
        run("ip", "link", "set", name, *(["nomaster"] if is_cut else ["master", "br0"]))

    def stop(self):
        for process in [*reversed(self.processes.values()), *self.networks.values()]:
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(20)
            process.kill()
        check_logs([self.dir.with_name(f"{name}.log") for name in self.processes], self.injected)

    def ask(self, path, token=None, body=None, headers=None, url=REST):
        """Returns the status, the body, the headers and the final URL. The caller is the admin unless `token` is set."""
        tls = ssl.create_default_context(cafile=self.dir / "ca.crt")
        if token is None:
            tls.load_cert_chain(self.context.with_name("tls.crt"), self.context.with_name("tls.key"))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
        headers = (headers or {}) | ({"Authorization": f"Bearer {token}"} if token else {})
        try:
            response = opener.open(urllib.request.Request(url + path, body, headers), timeout=20)
        except urllib.error.HTTPError as error:
            response = error
        except OSError as error:
            return None, str(error), {}, ""
        return response.status, read(response), response.headers, response.url

    def read_store(self, token, key):
        """The HTTP status of a read with an application's token."""
        body = json.dumps({"key": base64.b64encode(key.encode()).decode()}).encode()
        return self.ask("/v3/kv/range", "", body, {"Authorization": token}, f"https://{GATEWAY}:{REPLICAS['replica-1']}")[0]
