"""Each tool of `scripts/lint-scripts` refuses a new file that is bad, and takes one that is good."""

import re
import subprocess

from pages import ROOT

UNTYPED_PYTHON = "def double(number):\n    return 2 * number\n"
UNTYPED_JAVASCRIPT = "console.log([1].map(double));\nfunction double(number) {\n  return 2 * number;\n}\n"

BAD = {
    "unused.py": ("import os\n", "Ruff"),
    "python-script": (f"#!/usr/bin/env python3\n{UNTYPED_PYTHON}", "mypy"),
    "shell-script": ("#!/bin/sh\nrm $1\n", "ShellCheck"),
    "unused.js": ("const unused = 1;\n", "ESLint"),
    "node-script": (f"#!/usr/bin/env node\n{UNTYPED_JAVASCRIPT}", "TypeScript"),
    "unused.lua": ("local unused = 1\n", "Luacheck"),
    "unused.rb": ("unused = 1\n", "RuboCop"),
    "any.ts": ("export const one: any = 1;\n", "ESLint"),
    "untyped.ts": (UNTYPED_JAVASCRIPT, "TypeScript"),
    "tests/unused.py": ("import os\n", "Ruff"),
}
GOOD = {
    "typed.py": "def double(number: int) -> int:\n    return 2 * number\n",
    "quoted.sh": '#!/bin/sh\nrm "$1"\n',
    "tests/untyped.py": UNTYPED_PYTHON,
    "tests/untyped.js": UNTYPED_JAVASCRIPT,
    "notes": "rm $1\n",
}


def lint(folder, files):
    (folder / "tests").mkdir()
    for name, text in files.items():
        (folder / name).write_text(text)
    command = [ROOT / "scripts/lint-scripts", *(folder / name for name in files)]
    return subprocess.run(command, capture_output=True, text=True)


def test_each_bad_file_is_refused_by_its_tool(tmp_path):
    linted = lint(tmp_path, {name: text for name, (text, _) in BAD.items()})
    refusals = re.findall(r"^quorate: (\w+) refuses (.*)", linted.stderr, re.M)
    assert refusals == [(tool, str(tmp_path / name)) for name, (_, tool) in BAD.items()], linted.stdout
    # A tool that cannot start refuses too, but names no finding.
    for finding in "F401", "no-untyped-def", "SC2086", "no-unused-vars", "no-explicit-any", "TS7006", "W211", "Useless":
        assert finding in linted.stdout, linted.stderr
    assert linted.returncode == 1


def test_good_files_pass_and_tests_need_no_types(tmp_path):
    linted = lint(tmp_path, GOOD)
    assert linted.returncode == 0, linted.stdout + linted.stderr
