"""Tests how output is split into lines, with a server that cuts it at awkward places."""

import json
from urllib.parse import parse_qs, urlsplit

from support.servers import serving

from metastore import runs
from metastore.output import MAX_LINE_BYTES

DETAILS = {"jobid": "j", "phase": "COMPLETED", "revision": 1, "attempts": 1, "accepted-at": 0, "program": "p"}
STATUS = json.dumps({"run": DETAILS | {"packages": [], "job-state": "FINISHED"}}).encode()


def follow(connect, stdout, chunk, dropped=range(0), failures=0):
    statuses = iter([503] * failures)

    def respond(request):
        url = urlsplit(request.path)
        if url.path.startswith("/run-async"):
            return 200, {}, STATUS
        if status := next(statuses, None):
            return status, {}, b'{"errors": ["node a is not alive"]}'
        data, start = stdout if url.path.endswith("stdout") else b"", int(parse_qs(url.query)["offset"][0])
        start = dropped.stop if start in dropped else start
        end = min(start + chunk, dropped.start) if start < dropped.start else start + chunk
        return 200, {"x-log-offset": str(start), "x-log-size": str(len(data))}, data[start:end]

    with serving(respond) as (url, _):
        return [line.text for line in connect(url).runs.follow("t")]


def test_lines_and_characters_span_chunks(connect):
    assert follow(connect, "é€\r\n\nb".encode() + b"\xff", chunk=1) == ["é€", "", "b\ufffd"]


def test_a_long_line_is_cut_between_characters(connect):
    text = "€" * MAX_LINE_BYTES
    lines = follow(connect, text.encode(), chunk=50_000)
    assert "".join(lines) == text
    assert max(len(line.encode()) for line in lines) <= MAX_LINE_BYTES


def test_a_gap_is_reported_and_joins_no_lines(connect):
    lines = follow(connect, b"one\ntwo-and-three\n", chunk=100, dropped=range(7, 12))
    assert lines == ["one", "two", "5 bytes of stdout are missing: the node dropped them", "three"]


def test_the_end_of_the_output_is_read_from_a_node_that_is_restarting(connect):
    assert follow(connect, b"one\ntwo\n", chunk=4, failures=3) == ["one", "two"]


def test_a_node_that_stays_away_is_reported(connect, monkeypatch):
    monkeypatch.setattr(runs, "_NODE_RETURN", 0.2)
    notices = follow(connect, b"one\n", chunk=4, failures=1000)
    assert [notice.split(":")[0] for notice in notices] == [
        "failed to read the rest of stdout",
        "failed to read the rest of stderr",
    ]
