#!/usr/bin/env python3
"""answers.py FLINK_HOME METASTORED DIR: what a Flink cluster was asked once (crates/domain/flink-api/testdata), asked again of a
dispatcher before one. Status, names of fields, and states have to be the recorded ones; what may differ says why.

Uploads are left out: the dispatcher's own test replays them. A GET has some seconds to come to its answer.
"""
import json
import re
import sys
import time
import zipfile

from scene import HERE, Metastore, ask, check_quietly, stage, until, upload

RECORDED = HERE.parents[1] / "crates/domain/flink-api/testdata"
SAVEPOINTS = "/var/lib/flink/savepoints"
PATIENCE = 15
STATES = {"ForeverJob": "RUNNING", "FailTask": "FAILED"}

NOT_RECORDED = "what it asks about was begun by a request that is not recorded"
DIFFERENT = {
    "get_run-async": "the list of runs, which Flink does not have",
    "get_jars_empty": "the JARs are there already",
    "get_jars_": "the JARs are there already",
    "jobs_overview": "fields that Flink 2 has are there for 1.20, too",
    "jobs_overview_end": "fields that Flink 2 has are there for 1.20, too",
    "run_entryClass_without_main": "400 as any main() that cannot begin; Flink says 500",
    "run_b_flinkConfiguration_bad_value": "400, refused before anything is stored; Flink says 500",
    "run_two_executes_in_main": "400 on Flink 2, because a run submits one job; Flink runs both",
    "savepoint_cancel-job_status": NOT_RECORDED,
    "savepoint_disposal_status": NOT_RECORDED,
}


class Replay:
    """Recorded requests with the ids of now."""

    def __init__(self, ours, place, jars):
        self.ours, self.names = ours, {SAVEPOINTS: str(place / "savepoints")}
        self.jars = {name: upload(ours.url, jar) for name, jar in jars.items()}

    def now(self, text):
        for then, now in self.names.items():
            text = text.replace(then, now)
        jar = re.search(r"/jars/([0-9a-f-]{36}_(\w+)\.jar)", text)
        return text.replace(jar[1], self.jars[jar[2]]) if jar and jar[2] in self.jars else text

    def send(self, request):
        body = self.now(request.get("body", "")).encode() or None
        kind = request["headers"].get("Content-Type", "application/json")
        return ask(self.ours.url + self.now(request["path"]), request["method"], body, kind, within=60)

    def begin(self, path, job):
        """A job that was there when it was recorded."""
        started = ask(f"{self.ours.url}/jars/{self.jars['ForeverJob']}/run", "POST", json.dumps({"jobId": job}).encode())
        check_quietly(path, started[0] == 200, started)

    def settle(self, case, answer):
        """Real jobs had time to get somewhere between two requests."""
        then, now = case["response"].get("json"), answer[1]
        if isinstance(then, dict) and isinstance(now, dict):
            for field in ("jobid", "request-id"):
                if field in then and field in now:
                    self.names[then[field]] = now[field]
            place = lambda of: ((of.get("operation") or {}).get("location") or "").rsplit("/", 1)[-1]
            if place(then) and place(now):
                self.names[place(then)] = place(now)
            if "jobid" in now:
                wanted = next((state for jar, state in STATES.items() if jar in case["request"]["path"]), "FINISHED")
                until(f"{case['case']}: {wanted}", lambda: self.ours.state(now["jobid"]) == wanted)

    def difference(self, case):
        if case["case"] == "yarn-cancel":
            self.begin(case["request"]["path"], case["request"]["path"].split("/")[2])
        end = time.monotonic() + (PATIENCE if case["request"]["method"] == "GET" and case["case"] not in DIFFERENT else 0)
        while True:
            answer = self.send(case["request"])
            found = differs(case["response"], *answer)
            if not found or time.monotonic() > end:
                self.settle(case, answer)
                return found
            time.sleep(0.2)


def differs(then, status, now):
    if then["status"] != status:
        return f"{status} instead of {then['status']}: {str(now)[:300]}"
    was = then.get("json")
    if was is None or "errors" in was or "errors" in now:
        return None
    lost, new = sorted(fields(was) - fields(now)), sorted(fields(now) - fields(was))
    return f"without {lost}, with {new}" if lost or new else None


def fields(value, at=""):
    """Paths of all fields; with its value where that is a state. Ids are no names, and here are no applications."""
    if isinstance(value, dict):
        named = {re.sub("^[0-9a-f]{32}$", "ID", name): of for name, of in value.items() if name != "applicationId"}
        return {f"{at}.{name}" for name in named}.union(*(fields(of, f"{at}.{name}") for name, of in named.items()))
    if isinstance(value, list):
        return set().union(*(fields(of, f"{at}[]") for of in value))
    is_state = at.rsplit(".", 1)[-1] in ("state", "status") and "[]" not in at
    return {f"{at}={value}"} if is_state else set()


def odd_jars(place, jar):
    """One that names no class to run, and one that is none."""
    with zipfile.ZipFile(jar) as whole, zipfile.ZipFile(place / "nomain.jar", "w") as bare:
        for entry in whole.infolist():
            is_manifest = entry.filename.endswith("MANIFEST.MF")
            bare.writestr(entry, b"Manifest-Version: 1.0\r\n\r\n" if is_manifest else whole.read(entry))
    (place / "notajar.jar").write_bytes(b"this is no archive")
    return {name: place / f"{name}.jar" for name in ("nomain", "notajar")}


def main():
    with stage(sys.argv[1:], Metastore) as (flink, ours, jars):
        version = ask(f"{flink.url}/config")[1]["flink-version"]
        replay = Replay(ours, flink.place, jars | odd_jars(flink.place, jars["FinishJob"]))
        cases = [json.loads(file.read_text()) for file in sorted((RECORDED / version).glob("[0-9]*.json"))]
        cases = [case for case in cases if "body_note" not in case["request"] and "/jars/upload" not in case["request"]["path"]]
        check_quietly("recordings", len(cases) > 100, f"{len(cases)} of {version}")
        found = {case["case"]: replay.difference(case) for case in cases}
    found = {name: what for name, what in found.items() if what}
    for name, what in found.items():
        print(f"{name}: {DIFFERENT.get(name, f'NOT EXPLAINED: {what}')}")
    check_quietly("answers", found.keys() <= DIFFERENT.keys(), f"{len(found)} differences")
    print(f"ok: {len(cases)} answers, {len(found)} of them different on purpose")


main()
