"""The tour of run.sh with the Python client of OpenAPI Generator, which validates every response against its schema."""

import os
import time
from pathlib import Path

import openapi_client as api
from blake3 import blake3

JAR = Path(os.environ["JAR"])
TRIGGER = "generator/1%"
first, second = (
    api.ApiClient(api.Configuration(host=url, access_token=os.environ["TOKEN"], ssl_ca_cert=os.environ["CA"]))
    for url in os.environ["DISPATCHERS"].split(",")
)
runs, packages = api.RunsApi(first), api.PackagesApi(second)


def until(read, holds):
    for _ in range(600):
        if holds(value := read()):
            return value
        time.sleep(0.2)
    raise AssertionError(value)


def wait_for(state):
    return until(lambda: runs.run_status(TRIGGER), lambda status: status.run.job_state == state and status.operation)


request = api.RunRequest(trigger_id=TRIGGER, jar_id=runs.jar_upload(str(JAR)).filename, program_args_list=["600"])
responses = [api.RunsApi(client).run_submit_with_http_info(request) for client in (first, second)]
assert [response.data.request_id for response in responses] == [TRIGGER, TRIGGER]
assert [response.headers.get("idempotency-replayed") for response in responses] == [None, "true"]
status = wait_for("RUNNING")
assert packages.icp_file(*status.run.program.split(":"), blake3(JAR.read_bytes()).hexdigest()) == JAR.read_bytes()
runs.job_cancel(status.operation.actual_instance.jobid)
wait_for("CANCELED")
assert TRIGGER in [row.request_id for row in runs.run_list()]
assert runs.run_history(TRIGGER).attempts[0].outcome == "canceled"

content = bytes(range(256))
digest = blake3(content).hexdigest()
begun = packages.icp_create("listed", "1", api.FileList(files=[api.ListedFile(path="a.bin", size=256, blake3=digest)]))
packages.icp_upload_file("listed", "1", digest, begun.op, content)
until(lambda: packages.icp_status("listed", "1"), lambda package: package.status == "READY")
assert packages.icp_file("listed", "1", digest) == content

api.SecretsApi(first).secret_put("binary", content)
assert [secret.name for secret in api.SecretsApi(second).secret_list().secrets] == ["binary"]
