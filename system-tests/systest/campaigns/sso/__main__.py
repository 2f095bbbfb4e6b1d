"""Signs people in to a secured cluster through a real Dex: `python3 -m systest.campaigns.sso DEX METASTORED DIR`.

DIR/transcript.txt gets each metactl command with its output.
"""
import os
import re
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Literal, NamedTuple

from systest.campaigns.sso.browser import Browser, Page
from systest.campaigns.sso.dex import CLIENT_SECRET, CONFIDENTIAL, PUBLIC, Account, Dex
from systest.harness.checks import WITHIN, check, check_quietly, until
from systest.harness.cluster import Cluster
from systest.harness.paths import make_empty, path_arguments
from systest.harness.processes import free_port

ADMIN = Account("grace@example.com", "grace", "platform")
MEMBER = Account("ada@example.com", "ada", "payments")
STRANGER = Account("bob@example.com", "bob", "sales")
NAMESAKE = MEMBER._replace(user_id="ada-2")
Flow = Literal["browser", "device"]
FLOWS: list[Flow] = ["browser", "device"]


class Outcome(NamedTuple):
    code: int
    output: str


class SsoFixture:
    """A secured cluster and its Dex. `operator` has the admin's certificate."""

    def __init__(self, stack: ExitStack, dex: Path, metastored: Path, scratch: Path) -> None:
        make_empty(scratch)
        self.scratch = scratch
        self.cluster = Cluster(stack, metastored, scratch)
        self.url, self.callback_port = self.cluster.url, free_port()
        self.dex = Dex(dex, scratch / "dex", [f"{self.url}/ui/login/callback", f"http://127.0.0.1:{self.callback_port}/callback"])
        self.operator = Terminal(self, METACTL_CONTEXT=str(self.cluster.context))

    def connect(self, client: str, platform_role: str | None = "admin") -> None:
        flags = ["--client-id", client, "--issuer-ca", str(self.dex.ca), "--scopes", "email,profile,groups"]
        if client == CONFIDENTIAL:
            flags += ["--client-secret-name", "dex"]
        if platform_role:
            flags += ["--role", f"{ADMIN.group}={platform_role}"]
        self.operator.ok("sso", "connect", self.dex.issuer, *flags)

    def open_console(self, account: Account) -> tuple[Browser, Page]:
        browser = Browser(self.dex.ca, self.cluster.ca)
        return browser, browser.sign_in(f"{self.url}/ui/login/sso", account.address)

    def logged_in(self, account: Account, flow: Flow = "browser") -> Terminal:
        terminal = Terminal(self)
        login = terminal.log_in(account, flow)
        check_quietly(f"{account.user_id} logs in with the {flow} flow", login.code == 0, login)
        return terminal


class Terminal:
    """Runs metactl with a new home directory, and so without a context or a session."""

    def __init__(self, fixture: SsoFixture, **variables: str) -> None:
        self.fixture, self.metactl = fixture, fixture.cluster.metactl
        self.home = Path(tempfile.mkdtemp(prefix="home-", dir=fixture.scratch))
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(self.home)} | variables

    def record(self, command: str, outcome: Outcome) -> Outcome:
        with (self.fixture.scratch / "transcript.txt").open("a") as transcript:
            transcript.write(f"$ metactl {command}\n{outcome.output}")
        return outcome

    def run(self, *args: str, stdin: str = "") -> Outcome:
        done = subprocess.run([self.metactl, *args], env=self.environment, input=stdin, capture_output=True, text=True, timeout=WITHIN, check=False)
        return self.record(" ".join(args), Outcome(done.returncode, done.stdout + done.stderr))

    def ok(self, *args: str, stdin: str = "") -> str:
        outcome = self.run(*args, stdin=stdin)
        check_quietly(" ".join(args), outcome.code == 0, outcome)
        return outcome.output

    def log_in(self, account: Account, flow: Flow) -> Outcome:
        fixture, log, browser_log = self.fixture, self.home / "login.log", self.home / "browser.log"
        args = ["login", "--dispatcher", fixture.url, "--cacert", str(fixture.cluster.ca)]
        args += ["--device"] if flow == "device" else ["--callback-port", str(fixture.callback_port)]
        environment = self.environment | {
            "BROWSER": str(Path(__file__).resolve().with_name("browser.py")),
            "SSO_ADDRESS": account.address, "SSO_CA": str(fixture.dex.ca), "SSO_LOG": str(browser_log),
        }
        with log.open("w") as output, subprocess.Popen([self.metactl, *args], env=environment, stdout=output, stderr=output) as login:
            try:
                if flow == "device":
                    prompt = until(f"{log} has a code", lambda: re.search(r"the code (\S+):\s+(\S+)\n", log.read_text()))
                    page = Browser(fixture.dex.ca).sign_in(prompt[2], account.address, user_code=prompt[1])
                    check_quietly("Dex approves the device", page.status == 200, page)
                until(f"the login ends; see the logs in {self.home}", lambda: login.poll() is not None)
            finally:
                login.kill()
        return self.record(" ".join(args), Outcome(login.returncode, log.read_text()))


def check_flows(fixture: SsoFixture, client: str) -> None:
    fixture.connect(client)
    for flow in FLOWS:
        identity = fixture.logged_in(MEMBER, flow).ok("whoami")
        check(f"{client} client, {flow} flow: a group gives its team", MEMBER.address in identity and "payments" in identity, identity)
    _, page = fixture.open_console(MEMBER)
    is_signed_in = page.status == 200 and page.url.startswith(fixture.url) and MEMBER.address in page.text
    check(f"{client} client: the console signs a member in", is_signed_in, page)
    login = Terminal(fixture).log_in(STRANGER, "browser")
    check(f"{client} client: a person without a role or a team is rejected", login.code != 0 and "has no role" in login.output, login)


def check_admin(fixture: SsoFixture) -> None:
    admin = fixture.logged_in(ADMIN)
    context = (admin.home / ".config/metastore/context.toml").read_text()
    check_quietly("the admin's context names no replica", "endpoints" not in context, context)
    status = admin.ok("cluster", "status")
    check("an admin by sign-on gets the cluster's status from a dispatcher", "replica-1" in status and "leader" in status, status)
    doctor = admin.run("doctor")
    check("an admin by sign-on runs doctor through a dispatcher", doctor.code == 0, doctor)
    doctor = fixture.logged_in(MEMBER).run("doctor")
    check("doctor rejects a viewer", doctor.code != 0 and "requires the role admin" in doctor.output, doctor)


def check_withdrawal(fixture: SsoFixture, client: str) -> None:
    admin = fixture.logged_in(ADMIN)
    browser, _ = fixture.open_console(ADMIN)

    def has_console() -> bool:
        page = browser.open(f"{fixture.url}/ui/runs")
        return page.status == 200 and page.url == f"{fixture.url}/ui/runs"

    admin.ok("sso", "people")
    fixture.connect(client, platform_role="viewer")
    until("the session has lost the role admin", lambda: admin.run("sso", "people").code != 0)
    joined = admin.run("team", "add", "payments", ADMIN.address, "--role", "admin")
    check("a former admin's session cannot join a private team", joined.code != 0 and "has the role viewer" in joined.output, joined)
    admin.ok("run", "list")
    check("the sessions continue with the lower role", "viewer" in admin.ok("whoami") and has_console())
    fixture.connect(client, platform_role=None)
    until("metactl's session has lost its last role", lambda: admin.run("run", "list").code != 0)
    check("without a role, the sessions of metactl and the console are rejected", not has_console())


def check_namesake(fixture: SsoFixture, first_session: Terminal) -> None:
    """Dex now has another account with the address of the account that opened `first_session`."""
    people = fixture.operator.ok("sso", "people")
    for flow in FLOWS:
        login = Terminal(fixture).log_in(NAMESAKE, flow)
        check(f"{flow} flow: a second account with the same address is rejected", login.code != 0 and "--subject" in login.output, login)
    _, page = fixture.open_console(NAMESAKE)
    check("the console rejects that account", page.status >= 400 and "--subject" in page.text, page)
    first_session.ok("run", "list")
    check("the first account keeps its name and its session", fixture.operator.ok("sso", "people") == people)

    subject = re.findall(r"--subject[ ='\"]+([\w-]+)", login.output)[0]
    fixture.operator.ok("sso", "link", NAMESAKE.address, "--subject", subject)
    identity = fixture.logged_in(NAMESAKE).ok("whoami")
    check("after sso link, the second account signs in", NAMESAKE.address in identity, identity)
    check("sso people shows its subject", subject not in people and subject in fixture.operator.ok("sso", "people"), subject)
    until("the first account's session has ended", lambda: first_session.run("run", "list").code != 0)


def main() -> None:
    with ExitStack() as stack:
        fixture = SsoFixture(stack, *path_arguments())
        fixture.operator.ok("secret", "put", "dex", stdin=CLIENT_SECRET)
        fixture.operator.ok("team", "create", "payments", "--private")
        fixture.operator.ok("team", "add", "payments", f"group:{MEMBER.group}", "--role", "submitter")
        fixture.dex.write_certificate(is_self_signed=False)
        with fixture.dex.serving([MEMBER, STRANGER]):
            check_flows(fixture, PUBLIC)
        fixture.dex.write_certificate(is_self_signed=True)
        with fixture.dex.serving([ADMIN, MEMBER, STRANGER]):
            check_flows(fixture, CONFIDENTIAL)
            check_admin(fixture)
            check_withdrawal(fixture, CONFIDENTIAL)
            first_session = fixture.logged_in(MEMBER)
        # Dex keeps one static password for an address, so the second account needs a restart.
        with fixture.dex.serving([NAMESAKE]):
            check_namesake(fixture, first_session)
    print("sso: 1 passed, 0 failed")


if __name__ == "__main__":
    main()
