"""Reads `commands.txt`, whose first lines say how it is written."""

import re
from dataclasses import dataclass
from pathlib import Path

MARKS = {"other:", "about:", "redis7:", "wait:"}


@dataclass
class Step:
    text: str
    ours: str = ""

    def __post_init__(self):
        words = re.findall(r'"[^"]*"|\S+', self.text)
        self.mark = words.pop(0) if words[0] in MARKS else None
        self.words = [unquoted(word) for word in words]


def unquoted(word):
    return word[1:-1].encode().decode("unicode_escape").encode("latin-1") if word[0] == '"' else word.encode()


def sections():
    """The steps under each heading."""
    found = {}
    for section in Path(__file__).with_name("commands.txt").read_text().split("\n## ")[1:]:
        heading, *lines = section.splitlines()
        steps, has_reason = found.setdefault(heading, []), False
        for line in lines:
            if not line or line.startswith("#"):
                has_reason = bool(line)
                continue
            assert has_reason or " => " not in line, f"a difference needs a reason above it: {line}"
            steps += [Step(*command.split(" => ")) for command in line.split(" ; ")]
    return found
