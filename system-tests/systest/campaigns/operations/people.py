"""Signs two people in through a provider, makes one a member of a private team, and checks what each may read."""
import shutil
import subprocess
from pathlib import Path

from systest.campaigns.operations import provider
from systest.campaigns.operations.installation import Client
from systest.campaigns.operations.machines import ADMIN, DISPATCHERS, FIRST
from systest.harness.checks import check

TEAM = "payments"
MEMBER, OUTSIDER = "ada@example.com", "bob@example.com"
PROVIDER_PORT = 8443


class People:
    """The provider stops after both logins, so no session can be replaced unnoticed."""

    def __init__(self, admin: Client, cluster_directory: str) -> None:
        self.admin, self.ca_file = admin, f"{cluster_directory}/ca.crt"
        machines = admin.machines
        shutil.copy(Path(provider.__file__), machines.shared)
        admin.run("team", "create", TEAM, "--private")
        admin.run("team", "add", TEAM, f"group:{TEAM}", "--role", "submitter")
        script = 'mkdir provider; cd provider; exec python3 /srv/shared/provider.py "$@"'
        command = machines.command(ADMIN, script, ADMIN, PROVIDER_PORT, f"{MEMBER}={TEAM}", f"{OUTSIDER}=search")
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as served:
            check("the identity provider has started", served.stdout and served.stdout.readline() == "ready\n")
            settings = ("--client-id", provider.CLIENT, "--issuer-ca", "provider/ca.crt", "--role", "*=viewer")
            admin.run("sso", "connect", f"https://{ADMIN}:{PROVIDER_PORT}", *settings)
            self.member, self.outsider = self.log_in(MEMBER), self.log_in(OUTSIDER)

    def log_in(self, user: str) -> Client:
        person = Client(self.admin.machines, "metactl")
        person.env = {"HOME": f"/home/admin/{user}"}
        person.run("--dispatcher", ",".join(DISPATCHERS), "--cacert", self.ca_file, "login", "--device")
        return person

    def check(self, private: str, job: str, public: str) -> None:
        """Asks every dispatcher. `private` is the team's deployment with this job, and `public` another deployment."""
        for host, url in zip(FIRST, DISPATCHERS):
            at = ("--dispatcher", url)
            for user, person in ((MEMBER, self.member), (OUTSIDER, self.outsider)):
                identity = person.run(*at, "whoami")
                check(f"{host} accepts the session of {user}", user in identity, identity)
            for read, reason in ((("deployment", "describe", private), "private team"), (("job", "logs", job), "there is no job")):
                self.member.run(*at, *read)
                denied = self.outsider.attempt(*at, *read)
                check(f"{host} serves {' '.join(read[:2])} only to the team", denied.returncode and reason in denied.stderr, denied)
            listed = self.outsider.run(*at, "deployment", "list")
            check(f"{host} lists only the public deployment to others", public in listed and private not in listed, listed)
