"""Lists the paths of every GET route and every page, and reads them as one user.

The routes come from the product's own tables, so a search that uses this module covers a new route without a change.
"""
import html
import re
import ssl
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path
from urllib.parse import quote, urlsplit

from systest.harness.checks import check_quietly
from systest.harness.paths import ROOT

# A test of the dispatcher keeps this file equal to the router.
REST_TABLE = ROOT / "crates/clients/dispatcher/tests/rest/access/routes.txt"
CONSOLE_ROUTER = ROOT / "crates/clients/dispatcher/src/console/mod.rs"
RECORD_KINDS = ROOT / "crates/store/reserved-keys/src/table.rs"
PARAMETER = re.compile(r"\{\*?(.*?)}")
# The values of each path parameter.
Names = Mapping[str, Sequence[str]]


def rest_routes(*, with_changes: bool) -> list[str]:
    """Some GET routes cancel a job. `with_changes` includes them, for a user who is denied those."""
    rows = [line.split() for line in REST_TABLE.read_text().splitlines() if not line.startswith("#")]
    return [route for role, method, route in rows if method == "GET" and (with_changes or role != "owner")]


def console_routes() -> list[str]:
    routes: list[str] = re.findall(r'\.route\(\s*"(/ui[^"]*)",\s*get\(', CONSOLE_ROUTER.read_text())
    check_quietly("the console's routes are found", "/ui/runs" in routes, routes)
    return routes


def record_selections() -> list[str]:
    """Returns a path for each kind of record, whether or not a dispatcher exports it."""
    prefixes = re.findall(r'Key\("(/[^"]+/)"', RECORD_KINDS.read_text())
    check_quietly("the kinds of records are found", "/job/" in prefixes, prefixes)
    return [f"/records?select={prefix}" for prefix in prefixes]


def fill(routes: Iterable[str], names: Names) -> Iterator[str]:
    """Yields each route with every combination of values. A parameter without values takes those of `name`."""
    for route in routes:
        if parameter := PARAMETER.search(route):
            values = names.get(parameter[1], names["name"])
            yield from fill((route.replace(parameter[0], quote(value, safe="")) for value in values), names)
        else:
            yield route


class Client:
    """Sends GET requests to one server with a token, or without any credential."""

    def __init__(self, url: str, ca: Path, token: str | None) -> None:
        self.address, self.tls = urlsplit(url).netloc, ssl.create_default_context(cafile=ca)
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}

    def get(self, path: str) -> str:
        return self.get_all([path])[path]

    def get_all(self, paths: Iterable[str]) -> dict[str, str]:
        """Returns the body of each response, whatever its status. That of a redirect is its location."""
        texts = {}
        with closing(HTTPSConnection(self.address, context=self.tls, timeout=60)) as connection:
            for path in paths:
                connection.request("GET", path, headers=self.headers)
                response = connection.getresponse()
                body = response.read().decode(errors="replace")
                texts[path] = response.getheader("Location") or body
        return texts

    def get_linked(self, pages: Iterable[str]) -> dict[str, str]:
        """Reads the pages of the console that these link to. Such a link can have a query, as that of "Run again" does."""
        links = {html.unescape(link) for page in pages for link in re.findall(r'(?:href|data-url)="(/ui/[^"#]*)', page)}
        return self.get_all(sorted(links))
