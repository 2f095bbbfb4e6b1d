"""Sends HTTP requests, and never through a proxy of the environment."""
import json
import ssl
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import HTTPSHandler, OpenerDirector, ProxyHandler, Request, build_opener

Json = dict[str, Any]
TIMEOUT_SECONDS = 20
JSON = "application/json"
BOUNDARY = "boundary-of-the-upload"
FORM = f"multipart/form-data; boundary={BOUNDARY}"
PLAIN = build_opener(ProxyHandler({}))


def tls_opener(ca: Path, identity: Path | None = None) -> OpenerDirector:
    """`identity` is a directory with a client's tls.crt and tls.key."""
    tls = ssl.create_default_context(cafile=ca)
    if identity:
        tls.load_cert_chain(identity / "tls.crt", identity / "tls.key")
    return build_opener(ProxyHandler({}), HTTPSHandler(context=tls))


def jar_form(jar: Path, **fields: str) -> bytes:
    """Returns a body of the type `FORM`, with the fields and the JAR."""
    parts = [f'name="{name}"\r\n\r\n{value}'.encode() for name, value in fields.items()]
    parts.append(f'name="jarfile"; filename="{jar.name}"\r\n\r\n'.encode() + jar.read_bytes())
    head = f"--{BOUNDARY}\r\nContent-Disposition: form-data; ".encode()
    return b"".join(head + part + b"\r\n" for part in parts) + f"--{BOUNDARY}--\r\n".encode()


def decode_body(body: bytes) -> Any:
    """Returns the parsed JSON, or else the text."""
    try:
        return json.loads(body or b"{}")
    except ValueError:
        return body.decode(errors="replace")


def http_request(url: str, method: str = "GET", body: bytes | None = None, content_type: str = JSON,
                 opener: OpenerDirector = PLAIN, timeout: float = TIMEOUT_SECONDS) -> tuple[int | None, Any]:
    """Returns the status and the decoded body. Both are None if the server does not respond."""
    request = Request(url, data=body, method=method, headers={"Content-Type": content_type})
    try:
        with opener.open(request, timeout=timeout) as response:
            return response.status, decode_body(response.read())
    except HTTPError as error:
        return error.code, decode_body(error.read())
    except (OSError, HTTPException):
        return None, None
