"""Calls the REST API of one dispatcher. Flink's own routes, such as those of JARs and jobs, also work on a JobManager."""
import json
from pathlib import Path
from typing import Any
from urllib.request import OpenerDirector

from systest.harness.checks import WITHIN, check_quietly, until
from systest.harness.rest import FORM, JSON, PLAIN, TIMEOUT_SECONDS, Json, http_request, jar_form


class RestClient:
    """Times are in seconds. A request to a server that does not respond has the status None."""

    def __init__(self, url: str, opener: OpenerDirector = PLAIN) -> None:
        self.url, self._opener = url, opener

    def request(self, path: str, method: str = "GET", body: bytes | None = None, content_type: str = JSON,
                timeout: float = TIMEOUT_SECONDS) -> tuple[int | None, Any]:
        return http_request(self.url + path, method, body, content_type, self._opener, timeout)

    def get(self, path: str) -> Json:
        """Returns the body whatever the status, or an empty object if there is no response."""
        return self.request(path)[1] or {}

    def post(self, path: str, body: Json, timeout: float = TIMEOUT_SECONDS) -> tuple[int | None, Any]:
        return self.request(path, "POST", json.dumps(body).encode(), timeout=timeout)

    def upload(self, jar: Path) -> str:
        """Returns the id of the uploaded JAR."""
        def send() -> Any:
            status, response = self.request("/jars/upload", "POST", jar_form(jar), FORM)
            return None if status == 503 else response

        return Path(until("an upload", send)["filename"]).name

    def submit(self, trigger: str, jar: Path, *args: str, **fields: object) -> None:
        """Uploads a JAR and submits a run of it. `fields` are further fields of the request."""
        request = {"triggerId": trigger, "jarId": self.upload(jar), "programArgsList": args, **fields}
        status, response = self.post("/run-async", request)
        check_quietly(f"the run {trigger} is accepted", status == 200, response)

    def run(self, trigger: str) -> Json:
        """Returns a run's details, such as its phase and its wait reason, or an empty object if there is no such run."""
        return self.get(f"/run-async/{trigger}").get("run") or {}

    def await_operation(self, path: str, within: float = WITHIN) -> Json:
        """Polls the status of a run or a savepoint until it is COMPLETED, and returns its result."""
        def completed() -> Json | None:
            response = self.get(path)
            return response if response.get("status", {}).get("id") == "COMPLETED" else None

        result: Json = until(f"{path} completes", completed, within)["operation"]
        return result

    def await_job(self, trigger: str) -> str:
        """Returns the id of a run's job. Fails if the run completes without one."""
        result = self.await_operation(f"/run-async/{trigger}")
        check_quietly(f"the run {trigger} has a job", "jobid" in result, result)
        return str(result["jobid"])

    def job_state(self, job: str) -> str | None:
        return self.get(f"/jobs/{job}/status").get("status")

    def await_state(self, what: str, job: str, state: str) -> None:
        until(what, lambda: self.job_state(job) == state)

    def await_tasks(self, job: str) -> None:
        """Waits until a job has running tasks, which a savepoint needs."""
        def running_tasks() -> dict[str, int]:
            return {listed["jid"]: listed["tasks"]["running"] for listed in self.get("/jobs/overview")["jobs"]}

        until(f"the tasks of {job} run", lambda: running_tasks().get(job))
