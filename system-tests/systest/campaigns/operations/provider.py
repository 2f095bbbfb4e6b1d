"""Serves an OpenID Connect provider with the device flow, until standard input closes.

    provider.py ADDRESS PORT USER=GROUP...

It approves each login at once, as the next user of the list. It writes its keys and `ca.crt` into the working directory,
and then prints "ready". This file is copied to a host, so it imports nothing from the package.
"""
import base64
import json
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

CLIENT = "metastore"


def openssl(words: str, data: bytes = b"") -> bytes:
    return subprocess.run(["openssl", *words.split()], input=data, capture_output=True, check=True).stdout


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def write_keys(address: str) -> None:
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1"
    openssl(f"{request} -subj /CN=ca -keyout ca.key -out ca.crt")
    extensions = f"-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{address}"
    openssl(f"{request} -subj /CN=provider -CA ca.crt -CAkey ca.key {extensions} -keyout tls.key -out tls.crt")
    openssl("genrsa -f4 -out signing.key 2048")


def public_key() -> dict[str, str]:
    modulus = bytes.fromhex(openssl("rsa -in signing.key -noout -modulus").decode().removeprefix("Modulus="))
    return {"kty": "RSA", "use": "sig", "kid": "1", "n": encode(modulus), "e": "AQAB"}


def id_token(issuer: str, user: str, group: str) -> str:
    now = int(time.time())
    claims = {"iss": issuer, "aud": CLIENT, "iat": now, "exp": now + 600}
    identity = {"sub": user, "email": user, "email_verified": True, "groups": [group]}
    signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims | identity))
    return f"{signed}.{encode(openssl('dgst -sha256 -sign signing.key', signed.encode()))}"


def handler(issuer: str, users: Iterator[str]) -> type[BaseHTTPRequestHandler]:
    endpoints = {"jwks_uri": "keys", "authorization_endpoint": "authorize", "token_endpoint": "token", "device_authorization_endpoint": "device"}
    routes: dict[str, Callable[[], object]] = {
        "/.well-known/openid-configuration": lambda: {"issuer": issuer} | {key: f"{issuer}/{path}" for key, path in endpoints.items()},
        "/keys": lambda: {"keys": [public_key()]},
        "/device": lambda: {"device_code": "1", "user_code": "1", "verification_uri": issuer, "expires_in": 120, "interval": 1},
        "/token": lambda: {"token_type": "Bearer", "access_token": "1", "id_token": id_token(issuer, *next(users).split("="))},
    }

    class ProviderHandler(BaseHTTPRequestHandler):
        def respond(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if self.path not in routes:
                self.send_error(404)
                return
            body = json.dumps(routes[self.path]()).encode()
            self.send_response_only(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST = respond

    return ProviderHandler


def main() -> None:
    address, port, *users = sys.argv[1:]
    write_keys(address)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("tls.crt", "tls.key")
    server = ThreadingHTTPServer((address, int(port)), handler(f"https://{address}:{port}", iter(users)))
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print("ready", flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    main()
