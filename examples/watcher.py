#!/usr/bin/env python3
"""Watches packages, runs and usage counts on any replica, and prints a line for each one that has changed.

It reads the records in one transaction, and then watches them on one stream of the JSON gateway. It derives LOST as Metastore
does. It does not derive DEGRADED, which depends on the rules for placing copies, so such a package is printed as READY.
"""

import argparse
import asyncio
import base64
import itertools
import json
import re
import ssl
import sys
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable
from contextlib import aclosing
from typing import Any
from urllib.parse import unquote, urlsplit

type Json = dict[str, Any]

PREFIXES = ["/icp/unit/", "/icp/node/", "/icp/use/", "/node/", "/run/", "/job/"]
# Also the delay with which a change is printed.
PROGRESS_INTERVAL_SECONDS = 0.5
# A working replica responds to progress requests, so a longer silence means that it has failed.
SILENCE_SECONDS = 5
RETRY_DELAY_SECONDS = 0.5


def key_range(prefix: str) -> Json:
    """The end of a prefix's range is the prefix with its last byte incremented."""
    start = prefix.encode()
    end = start[:-1] + bytes([start[-1] + 1])
    return {"key": base64.b64encode(start).decode(), "range_end": base64.b64encode(end).decode()}


def key_of(kv: Json) -> str:
    return base64.b64decode(kv["key"]).decode(errors="replace")


def log(message: str) -> None:
    print(message, file=sys.stderr)


async def in_time[T](step: Awaitable[T]) -> T:
    return await asyncio.wait_for(step, SILENCE_SECONDS)


async def read_lines(reader: asyncio.StreamReader, head: bytes) -> AsyncGenerator[bytes]:
    """Yields the lines of an HTTP response's body."""
    if length := re.search(rb"(?i)content-length: (\d+)", head):
        yield await in_time(reader.readexactly(int(length[1])))
        return
    parts = []
    while size := int(await in_time(reader.readuntil(b"\r\n")), 16):
        chunk = await in_time(reader.readexactly(size + 2))
        for part in chunk[:-2].splitlines(keepends=True):
            parts.append(part)
            if part.endswith(b"\n"):
                yield b"".join(parts)
                parts = []
    if parts:
        yield b"".join(parts)


async def call(endpoint: str, tls: ssl.SSLContext | None, route: str, requests: list[Json]) -> AsyncGenerator[Json]:
    """Yields the responses of one call. It does not use urllib, which cannot send while it reads a response."""
    address = urlsplit(endpoint if "://" in endpoint else f"//{endpoint}")
    reader, writer = await in_time(asyncio.open_connection(address.hostname, address.port, ssl=tls))

    def send(chunk: str) -> None:
        writer.write(f"{len(chunk):x}\r\n{chunk}\r\n".encode())

    async def send_requests() -> None:
        send("".join(map(json.dumps, requests)))
        while route == "watch":
            await asyncio.sleep(PROGRESS_INTERVAL_SECONDS)
            send(json.dumps({"progress_request": {}}))
        send("")

    # With hasleader, a replica that is cut off from the others ends the stream instead of reporting a stale revision.
    headers = f"Host: {address.netloc}\r\nGrpc-Metadata-hasleader: true\r\nTransfer-Encoding: chunked"
    writer.write(f"POST /v3/{route} HTTP/1.1\r\n{headers}\r\n\r\n".encode())
    sender = asyncio.create_task(send_requests())
    try:
        head = await in_time(reader.readuntil(b"\r\n\r\n"))
        status = int(head.split()[1])
        async for line in read_lines(reader, head):
            if status >= 500 or status == 429:
                raise ConnectionError(line.decode().strip())
            if status != 200:
                sys.exit(f"{endpoint}: {line.decode().strip()}")
            yield json.loads(line)
    finally:
        sender.cancel()
        writer.transport.abort()


def summarize(kvs: dict[str, Json]) -> dict[str, str]:
    """Returns the status of each package and run."""

    def record(key: str) -> Json:
        value: Json = json.loads(base64.b64decode(kvs[key]["value"]))
        return value

    copies, uses = Counter[str](), Counter[str]()
    for key in kvs:
        match key.split("/")[1:]:
            case ["icp", "use", name, version, _, _]:
                uses[f"{name}:{version}"] += 1
            case ["icp", "node", name, version, node]:
                # A copy's record outlives its node. It counts only while the registration that reported it exists.
                copy, registration = record(key), kvs.get(f"/node/{node}")
                is_alive = registration is not None and int(registration["create_revision"]) == copy["incarnation"]
                if is_alive and copy["state"] == "PRESENT":
                    copies[f"{name}:{version}"] += 1
    summary = {}
    for key in kvs:
        match key.split("/")[1:]:
            case ["icp", "unit", name, version]:
                package, state = f"{name}:{version}", record(key)["state"]
                status = "LOST" if state == "READY" and copies[package] == 0 else state
                summary[f"package {package}"] = f"{status} copies={copies[package]} uses={uses[package]}"
            case ["run", trigger]:
                run = record(key)
                job_key = f"/job/{run.get('job')}"
                job_state = record(job_key)["state"] if job_key in kvs else "none"
                summary[f"run {unquote(trigger)}"] = f"{run['phase']} job={job_state}"
    return summary


class View:
    """The keys below PREFIXES as they were at one revision. Revision 0 means that they must be read."""

    def __init__(self) -> None:
        self.revision = 0
        self.kvs: dict[str, Json] = {}
        self.printed: dict[str, str] = {}

    async def read(self, endpoint: str, tls: ssl.SSLContext | None) -> None:
        ranges = [{"request_range": key_range(prefix)} for prefix in PREFIXES]
        [response] = [response async for response in call(endpoint, tls, "kv/txn", [{"success": ranges}])]
        self.kvs = {key_of(kv): kv for part in response["responses"] for kv in part["response_range"].get("kvs", [])}
        self.revision = int(response["header"]["revision"])
        log(f"{endpoint}: read {len(self.kvs)} keys at revision {self.revision}")
        self.print_changes()

    async def watch(self, endpoint: str, tls: ssl.SSLContext | None) -> None:
        watches = [{"create_request": key_range(prefix) | {"start_revision": self.revision + 1}} for prefix in PREFIXES]
        pending: list[Json] = []
        log(f"{endpoint}: watching after revision {self.revision}")
        async with aclosing(call(endpoint, tls, "watch", watches)) as responses:
            async for response in responses:
                match response:
                    case {"error": error}:
                        raise ConnectionError(error["message"])
                    case {"result": {"compact_revision": _}}:
                        log(f"{endpoint}: the history after revision {self.revision} has been compacted")
                        self.revision = 0
                        return
                    case {"result": {"canceled": True} as result}:
                        sys.exit(f"{endpoint}: the watch was canceled: {result.get('cancel_reason')}")
                    case {"result": {"events": events}}:
                        # Each watch delivers its own part of a transaction, so the other parts may still be in flight.
                        pending += events
                    case {"result": {"watch_id": "-1", "header": header}}:
                        # A progress response: all watches have delivered their events up to this revision.
                        self.advance(int(header["revision"]), pending)
                        pending = []

    def advance(self, revision: int, events: list[Json]) -> None:
        for event in events:
            if event.get("type") == "DELETE":
                self.kvs.pop(key_of(event["kv"]), None)
            else:
                self.kvs[key_of(event["kv"])] = event["kv"]
        self.revision = revision
        if events:
            self.print_changes()

    def print_changes(self) -> None:
        summary = summarize(self.kvs)
        for name in sorted(summary.keys() | self.printed.keys()):
            if summary.get(name) != self.printed.get(name):
                print(f"{self.revision} {name}: {summary.get(name, 'deleted')}", flush=True)
        self.printed = summary


async def follow(endpoints: list[str], tls: ssl.SSLContext | None) -> None:
    view = View()
    for endpoint in itertools.cycle(endpoints):
        try:
            if view.revision == 0:
                await view.read(endpoint, tls)
            await view.watch(endpoint, tls)
        except TimeoutError:
            log(f"{endpoint}: no response for {SILENCE_SECONDS} s")
        except EOFError:
            log(f"{endpoint}: the connection was closed")
        except OSError as error:
            log(f"{endpoint}: {error}")
        await asyncio.sleep(RETRY_DELAY_SECONDS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--endpoints", default="127.0.0.1:2379", help="the replicas' client addresses, separated by commas")
    parser.add_argument("--cacert", help="the CA of a secured cluster")
    parser.add_argument("--cert", help="the certificate of a store user who may read /icp/, /node/, /run/ and /job/")
    parser.add_argument("--key", help="the key of that certificate")
    args = parser.parse_args()
    tls = ssl.create_default_context(cafile=args.cacert) if args.cacert or args.cert else None
    if tls and args.cert:
        tls.load_cert_chain(args.cert, args.key)
    asyncio.run(follow(args.endpoints.split(","), tls))


if __name__ == "__main__":
    main()
