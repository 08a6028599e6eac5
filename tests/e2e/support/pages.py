"""Types a page of the book into a shell, as a reader would.

- The commands of `sh` and `console` blocks run in order, in one shell.
- A command must end with 0. If its comment says `exit code N`, it must end with N; with `exit code N if`, 0 or N.
- In a `console` block a command follows `$ `, and must print what stands below it. Two dots stand for anything, and
  white space is free.
- A `toml` block is saved under the name that the paragraph before it gives, as in "Write `quorate.toml`".
- A `quorate server` or `quorate watch` in the foreground gets Ctrl-C once it is at work.
- Commands that build are left out. `test_book.py` checks that what they name exists.
"""

import contextlib
import os
import re
import select
import signal
import subprocess
import tempfile
from pathlib import Path

from conftest import eventually
from resp import PATIENCE

ROOT = Path(__file__).parents[3]
BUILDS = re.compile(r"(make|cargo|scripts/fuzz)\b")
# Commands that do not end by themselves, and what they print when they are at work.
ENDLESS = {r"quorate server (?!.*(--plan|&))": "listening|waiting", r"quorate watch (?!.*(--once|&))": r"\S"}


def read(name):
    """The text of `README.md`, or of a page of one of the books in `docs/`."""
    folders = [ROOT] if name == "README.md" else (ROOT / "docs").iterdir()
    [page] = {folder / name for folder in folders if (folder / name).exists()}
    return page.read_text()


def blocks(page):
    """Each block of code: the paragraph before it, its kind, and its text."""
    parts = re.split(r"^ *```(.*)\n", page, flags=re.M)
    return [(parts[at].strip().split("\n\n")[-1], parts[at + 1], parts[at + 2]) for at in range(0, len(parts) - 1, 4)]


def commands(kind, text):
    """The shell commands of a block, each with the output that is shown for it, or None."""
    if kind == "console":
        yield from re.findall(r"^\$ (.*\n(?:    .*\n)*)((?:(?!\$ ).*\n)*)", text, re.M)
    elif kind == "sh":
        command = ""
        for line in text.splitlines(keepends=True):
            if command or line.split("#")[0].strip():
                command += line
                if is_whole(command):
                    yield command, None
                    command = ""
        assert not command, f"this command has no end: {command}"


def is_whole(command):
    complaint = subprocess.run(["bash", "-n"], input=command, capture_output=True, text=True).stderr
    return not complaint and not command.endswith("\\\n")


class Shell:
    """Bash in a session of its own, so that all that it starts can be found and ended."""

    def __init__(self, cwd, environment, scratch):
        (scratch / "quorate").symlink_to(Path(os.environ["QUORATE"]).resolve())
        environment = {**os.environ, **environment}
        environment["PATH"] = f"{scratch}:{environment['PATH']}"
        self.output = scratch / "output"
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "start_new_session": True}
        self.bash = subprocess.Popen(["bash", "-o", "pipefail"], cwd=cwd, env=environment, **options)

    def processes(self):
        found = set()
        for process in map(int, filter(str.isdigit, os.listdir("/proc"))):
            with contextlib.suppress(ProcessLookupError):
                if os.getsid(process) == self.bash.pid:
                    found.add(process)
        return found

    def signal(self, processes, number):
        for process in processes:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, number)

    def printed(self):
        return self.output.read_text(errors="replace")

    def has_answered(self, seconds):
        return select.select([self.bash.stdout], [], [], seconds)[0]

    def run(self, command):
        """Returns the exit code. Each command prints into a new file, apart from those in the background."""
        self.output.unlink(missing_ok=True)
        self.output.touch()
        before = self.processes()
        print(f"{{ {command}\n}} </dev/null >>'{self.output}' 2>&1; echo $?", file=self.bash.stdin, flush=True)
        at_work = next((sign for endless, sign in ENDLESS.items() if re.search(endless, command)), None)
        if at_work:
            eventually(lambda: re.search(at_work, self.printed()) or self.has_answered(0))
            self.signal(self.processes() - before, signal.SIGINT)
        assert self.has_answered(3 * PATIENCE), f"$ {command}does not end:\n{self.printed()}"
        code = int(self.bash.stdout.readline())
        return 0 if at_work and code == 128 + signal.SIGINT else code

    def check(self, command, shown):
        code, printed = self.run(command), self.printed()
        said = re.search(r"#.*exit code (\d+)( if)?", command)
        codes = {0} if not said else {int(said[1]), 0} if said[2] else {int(said[1])}
        assert code in codes, f"$ {command}{printed}\nended with {code}"
        if shown is not None:
            pattern = ".*".join(map(re.escape, "".join(shown.split()).split("..")))
            assert re.fullmatch(pattern, "".join(printed.split())), f"$ {command}{printed}\nbut the page shows\n{shown}"

    def close(self):
        with self.bash:
            self.signal(self.processes(), signal.SIGKILL)


def type_page(name, cwd, environment, replace={}, prompt=None):
    """Types the page in the directory `cwd`, and ends all that is still running then.

    `environment` is added to ours, and `quorate` is the binary under test. `replace` maps texts of the page to what is
    typed in their place. `prompt` gets each line of the `text` blocks, which are for the prompt of the demo.
    """
    page = read(name)
    if replace:
        longest_first = sorted(replace, key=len, reverse=True)
        page = re.sub("|".join(map(re.escape, longest_first)), lambda old: str(replace[old[0]]), page)
    with tempfile.TemporaryDirectory() as scratch, contextlib.closing(Shell(cwd, environment, Path(scratch))) as shell:
        for before, kind, text in blocks(page):
            if kind == "toml" and (file := re.search(r"`([\w.-]+\.toml)`", before)):
                (Path(cwd) / file[1]).write_text(text)
            if kind == "text" and prompt:
                for line in text.splitlines():
                    assert prompt(line)["succeeded"], line
            for command, shown in commands(kind, text):
                if not BUILDS.match(command):
                    shell.check(command, shown)
