"""Starts all roles of Metastore in one process, for the benchmarks."""
from contextlib import ExitStack
from pathlib import Path

from systest.harness.checks import until
from systest.harness.own_faults import check_logs
from systest.harness.processes import Command, Settings, free_port, launch, set_flags
from systest.harness.rest import http_request
from systest.harness.session import SessionCluster


class Standalone:
    """Submits to `flink` until `stack` closes. It is unsecured, like the Flink that it is compared with."""

    def __init__(self, stack: ExitStack, metastored: Path, flink: SessionCluster, scratch: Path, more: Settings) -> None:
        scratch.mkdir(exist_ok=True)
        listeners = {f"listen.{port}": f"127.0.0.1:{free_port()}" for port in ("client", "peer", "node", "rest")}
        settings = {"data-dir": scratch / "data", "engine": "flink", "engine.flink.rest": flink.url, **listeners, **more}
        self.url = f"http://{listeners['listen.rest']}"
        self.admin_command: Command = [metastored.with_name("metactl"), "--endpoints", listeners["listen.client"]]
        log = scratch / "metastored.log"
        stack.callback(check_logs, [log])
        self.process = launch(stack, [str(metastored), "standalone", *set_flags(settings)], log)
        stack.callback(self.process.wait)
        stack.callback(self.process.terminate)
        until("the dispatcher serves", lambda: http_request(f"{self.url}/overview")[0] == 200)
