#!/usr/bin/env python3
"""Follows redirects and fills in Dex's forms, as a person with a browser does.

As the BROWSER of `metactl login`, it signs in at its argument. It reads the address from SSO_ADDRESS and the CAs from the file
SSO_CA, and writes a failure to the file SSO_LOG, because metactl discards a browser's output. It then runs as a file, so it imports nothing
from this package.
"""
import os
import ssl
import sys
import urllib.error
import urllib.request
from html.parser import HTMLParser
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode, urljoin

PASSWORD = "password"


class Page(NamedTuple):
    status: int
    url: str
    text: str


class Form(HTMLParser):
    """The target and the prefilled fields of a page's only form."""

    def __init__(self, page: Page) -> None:
        super().__init__()
        self.url = page.url
        self.fields: dict[str, str] = {}
        self.feed(page.text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        attributes = dict(attrs)
        if tag == "form":
            self.url = urljoin(self.url, attributes.get("action"))
        elif tag == "input" and (name := attributes.get("name")):
            self.fields[name] = attributes.get("value") or ""


class Browser:
    """Starts without cookies, and trusts only the given CAs."""

    def __init__(self, *cas: Path) -> None:
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cadata="".join(ca.read_text() for ca in cas)))
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor(), tls)

    def open(self, url: str, body: bytes | None = None) -> Page:
        try:
            response = self.opener.open(url, body, timeout=60)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return Page(response.status, response.url, response.read().decode())

    def submit(self, page: Page, **values: str) -> Page:
        form = Form(page)
        if not values.keys() <= form.fields.keys():
            raise SystemExit(f"FAILED: expected a form with the fields {', '.join(values)}: {page}")
        return self.open(form.url, urlencode(form.fields | values).encode())

    def sign_in(self, url: str, address: str, user_code: str | None = None) -> Page:
        """Returns the page on which the login ends. Only the device flow has a `user_code`."""
        page = self.open(url)
        if user_code:
            page = self.submit(page, user_code=user_code)
        return self.submit(page, login=address, password=PASSWORD)


if __name__ == "__main__":
    os.dup2(os.open(os.environ["SSO_LOG"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644), sys.stderr.fileno())
    last = Browser(Path(os.environ["SSO_CA"])).sign_in(sys.argv[1], os.environ["SSO_ADDRESS"])
    sys.exit(0 if last.status == 200 else f"FAILED: the login has ended on {last}")
