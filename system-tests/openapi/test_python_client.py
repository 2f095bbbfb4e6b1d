"""The tour of run.sh with the client of openapi-python-client, which can also attach a JAR to a run."""

import io
import os
import ssl
import time
from pathlib import Path

from generated import AuthenticatedClient
from generated.api.about import records
from generated.api.packages import icp_create, icp_file, icp_status
from generated.api.runs import jar_upload, job_cancel, run_status, run_submit
from generated.models import FilesForm, JarForm, RunForm, RunRequest
from generated.types import File

JAR = Path(os.environ["JAR"]).read_bytes()
TRIGGER = "python-client/1%"
tls = ssl.create_default_context(cafile=os.environ["CA"])
first, second = (AuthenticatedClient(url, os.environ["TOKEN"], verify_ssl=tls) for url in os.environ["DISPATCHERS"].split(","))


def jar_part():
    return File(io.BytesIO(JAR), "hello.jar")


def wait_for(trigger, state):
    for _ in range(600):
        status = run_status.sync(trigger, client=second)
        if status.run.job_state == state and status.operation:
            return status
        time.sleep(0.2)
    raise AssertionError(status)


def only_file_of(name, version):
    package = icp_status.sync(name, version, client=first)
    [manifest] = records.sync(client=first, select=f"/icp/manifest/{package.digest}").records
    [file] = manifest.value["files"]
    return icp_file.sync(name, version, file["hash"], client=second).payload.read()


uploaded = jar_upload.sync(client=first, body=JarForm(jar_part()))
request = RunRequest(trigger_id=TRIGGER, jar_id=uploaded.filename, program_args_list=["600"])
responses = [run_submit.sync_detailed(client=client, body=request) for client in (first, second)]
assert [response.parsed.request_id for response in responses] == [TRIGGER, TRIGGER]
assert [response.headers.get("idempotency-replayed") for response in responses] == [None, "true"]
status = wait_for(TRIGGER, "RUNNING")
assert only_file_of(*status.run.program.split(":")) == JAR
assert job_cancel.sync_detailed(status.operation.jobid, client=first).status_code == 202
wait_for(TRIGGER, "CANCELED")

form = RunForm(jar_part(), RunRequest(trigger_id="attached", program_args_list=["0"]))
assert run_submit.sync(client=first, body=form).request_id == "attached"
wait_for("attached", "FINISHED")

assert icp_create.sync("from-form", "1.0.0+a", client=first, body=FilesForm([jar_part()])).status == "READY"
assert only_file_of("from-form", "1.0.0+a") == JAR
