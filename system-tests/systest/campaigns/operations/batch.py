"""Runs the batch work of the upgrade campaign: a waiting run and backfills. Each run is a class of a package."""
import json
from datetime import date, timedelta

from systest.campaigns.operations.installation import Client
from systest.campaigns.operations.machines import ADMIN, until_on_hosts
from systest.campaigns.operations.workloads import DIRECTORY, ON_HOSTS
from systest.harness.checks import check

PACKAGE = "day:1.0.0"
FIRST_DAY = date(2020, 1, 1)


def create_package(admin: Client) -> None:
    admin.run("icp", "create", PACKAGE, f"/srv/shared/{DIRECTORY}/Day.jar")


def day(number: int) -> str:
    return (FIRST_DAY + timedelta(days=number)).isoformat()


class Starts:
    """The file in which jobs/Day.java records each start of its main()."""

    def __init__(self, admin: Client, name: str) -> None:
        self.file = admin.machines.shared / DIRECTORY / f"{name}.txt"
        self.on_hosts = f"{ON_HOSTS}/{self.file.name}"
        self.file.touch()
        self.file.chmod(0o666)

    def read(self) -> list[str]:
        return self.file.read_text().split()

    def hurry(self) -> None:
        """Lets later jobs end at once."""
        self.file.with_name(f"{self.file.name}.hurry").touch()


class WaitingRun:
    """A run that waits for resources, which `flags` ask for."""

    NAME = "waiting"

    def __init__(self, admin: Client, *flags: str) -> None:
        self.admin = admin
        self.starts = Starts(admin, self.NAME)
        self.starts.hurry()
        self.submission = ["run", "submit", "--trigger-id", self.NAME, *flags, "-C", PACKAGE, "-c", "Day", "--", self.starts.on_hosts, "ran"]
        admin.run(*self.submission)
        until_on_hosts("the run waits for memory", lambda: "memory" in admin.attempt("run", "status", self.NAME).stdout)

    def check(self, at_dispatcher: list[str]) -> None:
        """Repeats the submission, and reads the reason for the wait."""
        self.admin.run(*at_dispatcher, *self.submission)
        # A node that restarts is a different reason for a moment.
        until_on_hosts("the run waits for memory", lambda: "memory" in self.admin.run(*at_dispatcher, "run", "status", self.NAME))
        check("the waiting run has not started", not self.starts.read(), self.starts.read())

    def end(self) -> None:
        """Call it once the resources are free."""
        self.admin.run("run", "wait", self.NAME)
        check("the waiting run has run once", self.starts.read() == ["ran"], self.starts.read())


class DailySchedule:
    """A schedule whose runs record their dates. Its backfills go through the days from FIRST_DAY on."""

    def __init__(self, admin: Client, name: str, pool: str) -> None:
        self.admin = admin
        self.name = name
        self.starts = Starts(admin, name)
        self.requested_days = 0
        self.days_at_last_check = 0

        job = {"classpath": [PACKAGE], "class": "Day", "args": [self.starts.on_hosts, "${date}"], "require": {"pool": pool}}
        file = {"name": name, "cron": "@daily", "overlap": "queue", "run": job}
        admin.machines.on(ADMIN, 'echo "$1" > daily.yaml', json.dumps(file))
        admin.run("schedule", "apply", "-f", "daily.yaml")

    def backfill(self, more_days: int, *flags: str) -> None:
        """The range starts with FIRST_DAY, so the schedule must know which days have succeeded."""
        self.requested_days += more_days
        self.admin.run("schedule", "backfill", self.name, "--from", day(0), "--to", day(self.requested_days - 1), *flags)

    def backfilled_days(self) -> list[str]:
        """Leaves out the regular run, which starts if the campaign goes on past midnight."""
        return [started for started in self.starts.read() if started < day(self.requested_days)]

    def check_progress(self) -> None:
        until_on_hosts("the backfill goes on", lambda: len(self.backfilled_days()) > self.days_at_last_check)
        days = self.backfilled_days()
        self.days_at_last_check = len(days)
        is_exact = days == [day(number) for number in range(len(days))]
        check(f"{self.name} has run each of its first {len(days)} days once", is_exact, days)

    def check_complete(self) -> None:
        until_on_hosts("the backfill has ended", lambda: not self.admin.json("schedule", "describe", self.name)["is-backfilling"], every=2)
        # This would repeat a day that has failed, or whose success the schedule has forgotten.
        self.backfill(0, "--wait")
        days = self.backfilled_days()
        check(f"{self.name} has run all {self.requested_days} days once", days == [day(number) for number in range(self.requested_days)], days)
