"""Starts HAProxy or nginx with the configuration that the manual shows."""
import re
from contextlib import ExitStack
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request

from systest.campaigns.submissions.cluster import ZonedCluster, succeed
from systest.harness.checks import until
from systest.harness.namespaces import GATEWAY
from systest.harness.paths import ROOT
from systest.harness.processes import Command, launch
from systest.harness.rest import tls_opener

URL = f"https://{GATEWAY}"


def from_manual(program: str, cluster: ZonedCluster, key_pair: Path) -> str:
    """Returns the manual's block with this cluster's files, and with a server line for each of its dispatchers."""
    block = (ROOT / "docs/operate/networking.md").read_text().split(f"```{program}\n")[1].split("```")[0]
    block = block.replace("/etc/ssl/private/metastore.pem", str(key_pair)).replace("/etc/metastore-proxy/ca.crt", str(cluster.ca))

    def servers(first: re.Match[str]) -> str:
        addresses = enumerate((cluster.addresses[name] for name in cluster.named("dispatcher")), 1)
        return "".join(first[1].replace("10.0.0.1", address).replace(" d1 ", f" d{number} ") for number, address in addresses)

    return re.sub(r"(.*10\.0\.0\.1:.*\n).*10\.0\.0\.2:.*\n", servers, block)


class Balancer:
    """Terminates TLS under a certificate of its own, so its users have tokens."""

    def __init__(self, stack: ExitStack, program: str, cluster: ZonedCluster) -> None:
        directory = cluster.scratch / program
        directory.mkdir()
        self.cluster, self.certificate = cluster, directory / "tls.crt"
        key, key_pair, config = directory / "tls.key", directory / "tls.pem", directory / "config"
        succeed(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=balancer",
                 "-addext", f"subjectAltName=IP:{GATEWAY}", "-addext", "basicConstraints=critical,CA:FALSE",
                 "-keyout", key, "-out", self.certificate])
        key_pair.write_text(self.certificate.read_text() + key.read_text())
        block = from_manual(program, cluster, key_pair)
        if program == "haproxy":
            config.write_text(f"global\n    maxconn 1000\n{block}")
            command = ["haproxy", "-db", "-f", str(config)]
        else:
            paths = "".join(f"{kind}_temp_path {directory};\n" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
            config.write_text(f"daemon off;\nmaster_process off;\npid {directory}/pid;\nevents {{}}\nhttp {{\naccess_log off;\n{paths}{block}}}\n")
            command = ["nginx", "-e", "stderr", "-c", str(config)]
        launch(stack, command, directory / "output")
        until(f"{program} serves", lambda: self.get("/readyz")[0] == 200)

    def client(self, token: Path, metactl: Path | None = None) -> Command:
        """Returns a metactl that knows only this address."""
        return [metactl or self.cluster.metactl, "--context", "", "--dispatcher", URL, "--cacert", self.certificate, "--token-file", token]

    def get(self, path: str, token: Path | None = None) -> tuple[int | None, str]:
        headers = {"Authorization": f"Bearer {token.read_text().strip()}"} if token else {}
        try:
            with tls_opener(self.certificate).open(Request(URL + path, headers=headers), timeout=30) as response:
                return response.status, response.read().decode()
        except HTTPError as error:
            return error.code, error.read().decode()
        except OSError as error:
            return None, str(error)
