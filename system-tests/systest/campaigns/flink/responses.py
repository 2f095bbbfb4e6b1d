"""Replays requests that were recorded from Flink against a dispatcher, and compares the responses with the recorded ones.

    python3 -m systest.campaigns.flink.responses FLINK_HOME METASTORED DIR

The status, the field names and the states must be equal, except in `KNOWN_DIFFERENCES`. A test of the dispatcher replays the
uploads, so they are skipped here. metactl must be beside METASTORED.
"""
import json
import re
import time
import zipfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from systest.harness.checks import check, check_quietly
from systest.harness.cluster import Cluster
from systest.harness.flink import compile_jobs
from systest.harness.paths import ROOT, make_empty, path_arguments
from systest.harness.rest import JSON, Json
from systest.harness.rest_client import RestClient
from systest.harness.session import SessionCluster

RECORDINGS = ROOT / "crates/domain/flink-api/testdata"
RECORDED_SAVEPOINT_DIRECTORY = "/var/lib/flink/savepoints"
# A GET is repeated for this long until its response matches.
RETRY_SECONDS = 15
# The state in which a program's job stays. That of every other program is FINISHED.
STABLE_STATES = {"ForeverJob": "RUNNING", "FailTask": "FAILED"}

NOT_RECORDED = "the request that started the operation is not recorded"
KNOWN_DIFFERENCES = {
    "get_run-async": "the list of runs, which Flink does not have",
    "get_jars_empty": "the JARs are already uploaded",
    "get_jars_": "the JARs are already uploaded",
    "jobs_overview": "the fields of Flink 2 are also served for 1.20",
    "jobs_overview_end": "the fields of Flink 2 are also served for 1.20",
    "run_entryClass_without_main": "400, as for any main() that cannot start; Flink returns 500",
    "run_b_flinkConfiguration_bad_value": "400, rejected before anything is stored; Flink returns 500",
    "run_two_executes_in_main": "400 on Flink 2, because a run submits one job; Flink runs both",
    "savepoint_cancel-job_status": NOT_RECORDED,
    "savepoint_disposal_status": NOT_RECORDED,
}


def field_paths(value: object, path: str = "") -> set[str]:
    """Returns the path of every field, and the value of each state outside a list.

    Ids that are keys count as one name. `applicationId` is left out, because a dispatcher has none.
    """
    if isinstance(value, dict):
        fields = {f"{path}.{re.sub('^[0-9a-f]{32}$', 'ID', name)}": child for name, child in value.items() if name != "applicationId"}
        return set(fields).union(*(field_paths(child, field) for field, child in fields.items()))
    if isinstance(value, list):
        return {field for item in value for field in field_paths(item, f"{path}[]")}
    is_state = path.rsplit(".", 1)[-1] in ("state", "status") and "[]" not in path
    return {f"{path}={value}"} if is_state else set()


def compare(recorded: Json, status: int | None, body: Any) -> str | None:
    """Describes how a response differs from the recorded one. Of an error, only the status is compared."""
    if recorded["status"] != status:
        return f"{status} instead of {recorded['status']}: {str(body)[:300]}"
    recorded_body = recorded.get("json")
    if recorded_body is None or "errors" in recorded_body or "errors" in body:
        return None
    expected, actual = field_paths(recorded_body), field_paths(body)
    return None if expected == actual else f"without {sorted(expected - actual)}, with {sorted(actual - expected)}"


def savepoint_name(body: Json) -> str:
    location: str = (body.get("operation") or {}).get("location") or ""
    return location.rsplit("/", 1)[-1]


class Replay:
    """Sends recorded requests, with the ids and paths of this cluster in place of the recorded ones."""

    def __init__(self, client: RestClient, scratch: Path, jars: dict[str, Path]) -> None:
        self.client = client
        self.replacements = {RECORDED_SAVEPOINT_DIRECTORY: str(scratch / "savepoints")}
        self.jar_ids = {name: client.upload(jar) for name, jar in jars.items()}

    def replay(self, case: Json) -> str | None:
        """Sends a case's request, and describes how the response differs from the recorded one."""
        request = case["request"]
        if case["case"] == "yarn-cancel":
            # This job was started before the recording.
            self.start_job(request["path"].split("/")[2])
        may_retry = request["method"] == "GET" and case["case"] not in KNOWN_DIFFERENCES
        deadline = time.monotonic() + (RETRY_SECONDS if may_retry else 0)
        while True:
            status, body = self.send(request)
            difference = compare(case["response"], status, body)
            if not difference or time.monotonic() > deadline:
                break
            time.sleep(0.2)
        recorded_body = case["response"].get("json")
        if isinstance(recorded_body, dict) and isinstance(body, dict):
            self.learn_ids(recorded_body, body)
            if "jobid" in body:
                # During the recording, each job had time to reach its stable state before the next request.
                state = next((state for jar, state in STABLE_STATES.items() if jar in request["path"]), "FINISHED")
                self.client.await_state(f"the job of {case['case']} is {state}", body["jobid"], state)
        return difference

    def start_job(self, job: str) -> None:
        status, body = self.client.post(f"/jars/{self.jar_ids['ForeverJob']}/run", {"jobId": job})
        check_quietly(f"the job {job} starts", status == 200, (status, body))

    def send(self, request: Json) -> tuple[int | None, Any]:
        body = self.replace_ids(request.get("body", "")).encode() or None
        content_type = request["headers"].get("Content-Type", JSON)
        return self.client.request(self.replace_ids(request["path"]), request["method"], body, content_type, timeout=60)

    def replace_ids(self, text: str) -> str:
        for recorded, actual in self.replacements.items():
            text = text.replace(recorded, actual)
        jar = re.search(r"/jars/(?P<id>[0-9a-f-]{36}_(?P<name>\w+)\.jar)", text)
        if jar and jar["name"] in self.jar_ids:
            return text.replace(jar["id"], self.jar_ids[jar["name"]])
        return text

    def learn_ids(self, recorded: Json, actual: Json) -> None:
        for field in ("jobid", "request-id"):
            if field in recorded and field in actual:
                self.replacements[recorded[field]] = actual[field]
        if savepoint_name(recorded) and savepoint_name(actual):
            self.replacements[savepoint_name(recorded)] = savepoint_name(actual)


def write_invalid_jars(scratch: Path, valid: Path) -> dict[str, Path]:
    """Returns a JAR without a main class and a file that is no archive, under their recorded names."""
    jars = {name: scratch / f"{name}.jar" for name in ("nomain", "notajar")}
    with zipfile.ZipFile(valid) as source, zipfile.ZipFile(jars["nomain"], "w") as target:
        for entry in source.infolist():
            is_manifest = entry.filename.endswith("MANIFEST.MF")
            target.writestr(entry, b"Manifest-Version: 1.0\r\n\r\n" if is_manifest else source.read(entry))
    jars["notajar"].write_bytes(b"this is no archive")
    return jars


def load_cases(version: str) -> list[Json]:
    recorded = [json.loads(file.read_text()) for file in sorted((RECORDINGS / version).glob("[0-9]*.json"))]
    cases = [case for case in recorded if "body_note" not in case["request"] and "/jars/upload" not in case["request"]["path"]]
    check_quietly("the recordings are found", len(cases) > 100, f"{len(cases)} for Flink {version}")
    return cases


def main() -> None:
    home, metastored, scratch = path_arguments()
    make_empty(scratch)
    jars = compile_jobs(home, scratch)
    with ExitStack() as stack:
        flink = SessionCluster(stack, home, scratch)
        # Without an installation, the JobManager runs main(), as it did during the recording.
        cluster = Cluster(stack, metastored, scratch, {"engine": "flink", "engine.flink.rest": flink.url}, nodes=0)
        cases = load_cases(RestClient(flink.url).get("/config")["flink-version"])
        replay = Replay(cluster.clients[0], scratch, jars | write_invalid_jars(scratch, jars["FinishJob"]))
        results = {case["case"]: replay.replay(case) for case in cases}
    differences = {name: difference for name, difference in results.items() if difference}
    for name, difference in differences.items():
        print(f"{name}: {KNOWN_DIFFERENCES.get(name, f'UNEXPECTED: {difference}')}")
    unexpected = sorted(differences.keys() - KNOWN_DIFFERENCES.keys())
    check(f"{len(cases)} responses have only known differences", not unexpected, unexpected)


if __name__ == "__main__":
    main()
