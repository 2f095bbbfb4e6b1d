"""Runs the `console` blocks of the manual in one shell, and compares what they print with what the page shows.

- A line that starts with `$ ` is a command, which a final backslash continues. The lines after it are its output.
- In the output, `...` matches anything, and a number, an id or a time matches any other. Column widths do not count.
- A command must succeed, unless its output shows an error of `metactl`.
- A command that only reads is repeated until its output matches.
"""
import re
import shlex
import signal
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from systest.harness.checks import check_quietly, until
from systest.harness.paths import ROOT

WITHIN = 600
READS = re.compile(r"(metactl \w+ (list|describe|status|logs)|alerts|curl|kafka -C)( |$)")
# A duration, or a word of hexadecimal digits. A generation's number is the same in every run.
VARIES = re.compile(r"(?<!generation )\b(\d[\d.]* ?(ms|[smh])\b( ?\d+ ?(ms|[sm])\b)*|[0-9a-f]*\d[0-9a-f]*(\.\d+)?|[a-f]{6,}\b)|(?<=T)\d+")


class Step(NamedTuple):
    command: str
    shown: str


def steps(link: str) -> list[Step]:
    """Returns the steps of `PAGE`, or those of `PAGE#ANCHOR` up to the next heading. `PAGE` is below docs/."""
    page, _, anchor = link.partition("#")
    text = (ROOT / "docs" / page).read_text()
    if anchor:
        sections = (section.split("\n", 1) for section in re.split(r"^##+ ", text, flags=re.MULTILINE)[1:])
        text = {heading.lower().replace(" ", "-"): body for heading, body in sections}.get(anchor, "")
    blocks = "".join(re.findall(r"^```console\n(.*?)^```$", text, re.MULTILINE | re.DOTALL))
    found = [Step(*step) for step in re.findall(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", blocks, re.MULTILINE)]
    check_quietly("the manual has commands there", found, link)
    return found


def fits(shown: str, printed: str) -> bool:
    def normalized(text: str) -> str:
        return "".join(VARIES.sub("0", text).split())

    pattern = ".*".join(re.escape(normalized(part)) for part in shown.split("..."))
    return re.fullmatch(pattern, normalized(printed)) is not None


class Shell:
    """A reader's shell in the directory `clone`. `transcript` gets each command with its real output, to update a page from."""

    def __init__(self, stack: ExitStack, clone: Path, variables: dict[str, str]) -> None:
        self.output, self.status, self.transcript = (clone.with_name(name) for name in ("output", "status", "transcript.txt"))
        self.process = subprocess.Popen(["bash"], stdin=subprocess.PIPE, text=True, cwd=clone, env=variables)
        stack.callback(self.close)
        # Bash runs a trap only between commands, so the commands that it waits for have their own timeout.
        self.run("trap 'kill $(jobs -p) 2> /dev/null; wait' EXIT; set -o pipefail")
        self.run(f'metactl() {{ timeout {WITHIN} metactl "$@"; }}')

    def close(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        self.process.communicate(timeout=WITHIN)

    def run(self, command: str) -> tuple[int, str]:
        """Returns the exit code, and stdout with stderr."""
        assert self.process.stdin
        self.status.write_text("")
        output, status = shlex.quote(str(self.output)), shlex.quote(str(self.status))
        self.process.stdin.write(f"{{ {command}\n}} < /dev/null > {output} 2>&1; echo $? > {status}\n")
        self.process.stdin.flush()
        code = until(command, lambda: self.status.read_text() or None, WITHIN + 10)
        return int(code), self.output.read_text()

    def take(self, step: Step) -> None:
        began = time.monotonic()
        while True:
            code, printed = self.run(step.command)
            is_as_shown = fits(step.shown, printed) and (code != 0) == ("metactl: " in step.shown)
            if is_as_shown or not READS.match(step.command) or time.monotonic() > began + WITHIN:
                break
            time.sleep(2)
        with open(self.transcript, "a") as transcript:
            transcript.write(f"$ {step.command}\n{printed}")
        check_quietly(step.command, is_as_shown, f"it exits with {code} and prints\n{printed}\nand the page shows\n{step.shown}")

    def follow(self, link: str) -> None:
        began = time.monotonic()
        for step in steps(link):
            self.take(step)
        print(f"ok: {link} ({time.monotonic() - began:.0f} s)", flush=True)
