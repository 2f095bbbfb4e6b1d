"""What it costs to watch deployments.

    python3 -m systest.benchmarks.watching FLINK_HOME METASTORED DIR ROUNDS

It compares two clusters whose deployments adopt the jobs of a simulated Flink. efficiency.py measures the cost to a job.
"""
import base64
import http.client
import json
import statistics
import sys
import threading
import time
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from systest.harness.checks import check_quietly, until
from systest.harness.cluster import Cluster
from systest.harness.paths import ROOT, make_empty, path_arguments
from systest.harness.rest import http_request

SIZES, JOBS_PER_NODE = (10, 1000), 100
# Longer than the dispatcher shares one read of the store between scrapes.
SCRAPE_PAUSE_SECONDS = 0.6
UNSECURED = "the figures are the cost of sampling and scraping alone, without that of TLS"


class SimulatedFlink(BaseHTTPRequestHandler):
    """Reports healthy jobs of two vertices. Their checkpoints are an hour apart, so that none is recorded meanwhile."""

    protocol_version, wbufsize = "HTTP/1.1", -1
    jobs = tuple(f"{number + 1:032x}" for number in range(max(SIZES)))
    started = time.time()

    def do_GET(self) -> None:
        body = json.dumps(self.response()).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass

    def response(self) -> object:
        url, now_ms, started_ms = urlsplit(self.path), int(time.time() * 1000), int(self.started * 1000)
        ms, source, sink = now_ms - started_ms, "a" * 32, "b" * 32
        match url.path.split("/")[1:]:
            case ["config"]:
                return {"flink-version": "2.3.0", "refresh-interval": 3000}
            case ["jobs"]:
                return {"jobs": [{"id": job, "status": "RUNNING"} for job in self.jobs]}
            case ["jobs", "overview"]:
                return {"jobs": []}
            case ["jobs", _]:
                vertex = {"parallelism": 1, "status": "RUNNING", "tasks": {"RUNNING": 1},
                          "metrics": {"read-records": ms, "read-records-complete": True}}
                return {"state": "RUNNING", "now": now_ms, "timestamps": {"RUNNING": started_ms},
                        "vertices": [vertex | {"id": source, "name": "Source: in"}, vertex | {"id": sink, "name": "Sink: out"}],
                        "plan": {"nodes": [{"id": sink, "inputs": [{"id": source}]}]}}
            case ["jobs", _, "status"]:
                return {"status": "RUNNING"}
            case ["jobs", _, "metrics"]:
                return [{"id": "numRestarts", "value": "0"}]
            case ["jobs", _, "checkpoints", "config"]:
                return {"interval": 3_600_000, "min_pause": 0, "timeout": 600_000,
                        "externalization": {"enabled": True, "delete_on_cancellation": False}}
            case ["jobs", job, "checkpoints"]:
                checkpoint = {"id": 1, "status": "COMPLETED", "latest_ack_timestamp": started_ms, "state_size": 1 << 30,
                              "end_to_end_duration": 1234, "external_path": f"file:/state/{job}/chk-1"}
                return {"counts": {"total": 1, "failed": 0}, "latest": {"completed": checkpoint}}
            case ["jobs", _, "vertices", vertex_id, *_]:
                own = ["Source__in.numRecordsOut", "Source__in.pendingRecords", "Source__in.currentOutputWatermark"]
                names = parse_qs(url.query).get("get", [",".join(own if vertex_id == source else ["Sink__out.numRecordsIn"])])[0]
                return [{"id": name, "sum": 17 if "pending" in name else ms // 3, "min": now_ms - 1234} for name in names.split(",")]
        return []


def simulated_cluster(stack: ExitStack, program: Path, scratch: Path, size: int) -> Cluster:
    flink = ThreadingHTTPServer(("127.0.0.1", 0), type("Flink", (SimulatedFlink,), {"jobs": SimulatedFlink.jobs[:size]}))
    flink.socket.listen(1024)
    threading.Thread(target=flink.serve_forever, daemon=True).start()
    settings = {"engine.flink.rest": f"127.0.0.1:{flink.server_port}"}
    cluster = Cluster(stack, program, scratch, settings, nodes=max(1, size // JOBS_PER_NODE), unsecured=UNSECURED)
    body = json.dumps({"run": {"jarId": cluster.upload(ROOT / "examples/hello.jar"), "flinkConfiguration": {"engine": "flink"}}})
    for number, job in enumerate(SimulatedFlink.jobs[:size]):
        status, response = cluster.request(f"/deployments/pipeline-{number}?adopt={job}", "PUT", body.encode())
        check_quietly("the deployment is created", status == 200, response)

    def is_watched() -> bool:
        time.sleep(2)
        rows = cluster.request("/deployments")[1]["deployments"]
        return all(row["health"] == "healthy" and (row["totals"] or {}).get("records-in-per-second") for row in rows)
    until("every deployment is healthy and has rates", is_watched, within=600)
    return cluster


def revisions(cluster: Cluster) -> tuple[int, set[tuple[str, str]]]:
    """The store's revision, and each key with its own."""
    url = f"http://{cluster.endpoints[0].removeprefix('http://')}/v3/kv/range"
    response = http_request(url, "POST", b'{"key":"AA==","range_end":"AA==","keys_only":true}')[1]
    return int(response["header"]["revision"]), {(base64.b64decode(kv["key"]).decode(), kv["mod_revision"]) for kv in response["kvs"]}


def scrapes(program: Path, scratch: Path, rounds: int) -> None:
    with ExitStack() as stack:
        clusters = [simulated_cluster(stack, program, scratch / f"simulated-{size}", size) for size in SIZES]
        connections = [http.client.HTTPConnection(urlsplit(cluster.url).netloc) for cluster in clusters]
        times: list[list[float]] = [[], []]
        sizes, before, began = [0, 0], revisions(clusters[1]), time.time()
        for _ in range(rounds * 20):
            for at, connection in enumerate(connections):
                time.sleep(SCRAPE_PAUSE_SECONDS / 2)
                start = time.perf_counter()
                connection.request("GET", "/metrics", headers={"Accept": "application/openmetrics-text"})
                sizes[at] = len(connection.getresponse().read())
                times[at].append(time.perf_counter() - start)
        few, many = (statistics.median(each) * 1000 for each in times)
        print(f"| scrape with {SIZES[1]} deployments and with {SIZES[0]} | {many / few:.1f} | {many:.2f} and {few:.2f} ms, for {sizes[1]} and {sizes[0]} bytes |")
        after = revisions(clusters[1])
        keys = sorted({key for key, _ in before[1] ^ after[1]})
        print(f"| writes to the store with {SIZES[1]} | {after[0] - before[0]} | in {time.time() - began:.0f} s, to {keys[:10]} |")


def main() -> None:
    _, program, scratch = path_arguments()
    make_empty(scratch)
    print("| figure | result | details |", "|---|---|---|", sep="\n", flush=True)
    scrapes(program, scratch, int(sys.argv[4]))


if __name__ == "__main__":
    main()
