"""Runs a Prometheus with the shipped configuration for a secured cluster."""
import subprocess
import urllib.parse
from contextlib import ExitStack
from pathlib import Path

from systest.harness.paths import ROOT
from systest.harness.processes import free_port
from systest.harness.rest import http_request

EXAMPLE = ROOT / "deploy/monitoring/prometheus-secured.yml"
Labels = dict[str, str]


class Prometheus:
    def __init__(self, stack: ExitStack, scratch: Path, certificates: Path, url: str, seconds: int) -> None:
        (scratch / "metastore").symlink_to(certificates)
        jobs = EXAMPLE.read_text().split("scrape_configs:")[1].split("\n\n")[0]
        jobs = jobs.replace("https://10.0.0.1:8081", url).replace("15s", f"{seconds}s")
        (scratch / "prometheus.yml").write_text(f"global: {{scrape_interval: {seconds}s}}\nscrape_configs:{jobs}\n")
        self.address = f"127.0.0.1:{free_port()}"
        command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--web.listen-address", self.address]
        with open(scratch / "prometheus.log", "wb") as log:
            process = subprocess.Popen(command, cwd=scratch, stderr=log)
        stack.callback(process.wait)
        stack.callback(process.kill)

    def series(self, query: str) -> list[Labels]:
        status, response = http_request(f"http://{self.address}/api/v1/query?query={urllib.parse.quote(query)}")
        return [found["metric"] for found in response["data"]["result"]] if status == 200 else []
