"""Runs Dex over HTTPS on loopback, with static passwords, a public client and a confidential client."""
import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from systest.campaigns.sso.browser import Browser
from systest.harness.checks import check_quietly, until
from systest.harness.processes import free_port

PUBLIC, CONFIDENTIAL = "public", "confidential"
# HTTP Basic authentication of an OAuth client must encode these characters.
CLIENT_SECRET = "a+b/c:d%e="
# The bcrypt hash of browser.PASSWORD, from Dex's example configuration.
PASSWORD_HASH = "$2a$10$2b2cU8CPhOTaGrs1HRQuAueS7JTT5ZHsHSzYiFPm1leZck7Mc8T4W"


class Account(NamedTuple):
    address: str
    user_id: str
    group: str


class Dex:
    """The issuer stays the same across starts, but each start has a new signing key."""

    def __init__(self, program: Path, directory: Path, redirect_uris: list[str]) -> None:
        directory.mkdir()
        self.program, self.directory, self.redirect_uris = program, directory, redirect_uris
        self.address = f"127.0.0.1:{free_port()}"
        self.issuer = f"https://{self.address}/dex"
        self.ca = directory / "ca.crt"

    def request_certificate(self, flags: str) -> None:
        command = f"openssl req -x509 -newkey rsa:2048 -nodes -days 1 {flags}"
        subprocess.run(command.split(), cwd=self.directory, capture_output=True, check=True)

    def write_certificate(self, *, is_self_signed: bool) -> None:
        server = "-subj /CN=dex -addext subjectAltName=IP:127.0.0.1 -keyout tls.key -out tls.crt"
        if is_self_signed:
            # OpenSSL marks this certificate as a CA, which a strict verifier rejects for a server.
            self.request_certificate(server)
            self.ca.write_text((self.directory / "tls.crt").read_text())
        else:
            self.request_certificate("-subj /CN=ca -addext keyUsage=keyCertSign -keyout ca.key -out ca.crt")
            self.request_certificate(f"{server} -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE")

    def configuration(self, accounts: list[Account]) -> dict[str, object]:
        # The device flow returns to a path of Dex itself, which a client with redirect URIs must list.
        client = {"name": "Metastore", "redirectURIs": [*self.redirect_uris, "/dex/device/callback"]}
        return {
            "issuer": self.issuer,
            "storage": {"type": "memory"},
            "web": {"https": self.address, "tlsCert": str(self.directory / "tls.crt"), "tlsKey": str(self.directory / "tls.key")},
            "oauth2": {"skipApprovalScreen": True},
            "staticClients": [{"id": PUBLIC, "public": True, **client}, {"id": CONFIDENTIAL, "secret": CLIENT_SECRET, **client}],
            "enablePasswordDB": True,
            "staticPasswords": [
                {"email": address, "hash": PASSWORD_HASH, "username": user_id, "userID": user_id, "groups": [group]}
                for address, user_id, group in accounts
            ],
        }

    @contextmanager
    def serving(self, accounts: list[Account]) -> Iterator[None]:
        config, log = self.directory / "config.yaml", self.directory / "dex.log"
        config.write_text(json.dumps(self.configuration(accounts), indent=2))

        def is_ready() -> bool:
            check_quietly("Dex is running", process.poll() is None, log.read_text())
            try:
                return Browser(self.ca).open(f"{self.issuer}/keys").status == 200
            except OSError:
                return False

        with log.open("a") as output, subprocess.Popen([self.program, "serve", config], stdout=output, stderr=output) as process:
            try:
                until("Dex serves its keys", is_ready)
                yield
            finally:
                process.kill()
