"""Takes commands and settings from a page of the manual."""

import re
import textwrap
from pathlib import Path

from harness.checks import require

BLOCK = re.compile(r"^ *```\w+\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)


class Page:
    def __init__(self, path: Path) -> None:
        self.name = path.name
        parts = re.split(r"^#+ (.*)\n", path.read_text(), flags=re.MULTILINE)
        self.sections = dict(zip(parts[1::2], parts[2::2], strict=True))
        self.used: set[tuple[str, str]] = set()

    def section(self, heading: str) -> str:
        require(heading in self.sections, f"{self.name} has no section {heading!r}")
        return self.sections[heading]

    def blocks(self, heading: str) -> list[str]:
        return [textwrap.dedent(block).strip() for block in BLOCK.findall(self.section(heading))]

    def block(self, heading: str, word: str) -> str:
        """The section's only code block that contains `word`."""
        found = [block for block in self.blocks(heading) if word in block]
        require(len(found) == 1, f"{self.name}, {heading!r}: {len(found)} code blocks contain {word!r}")

        self.used.add((heading, found[0]))
        return found[0]

    def inline(self, heading: str, command: str) -> str:
        """Returns a command after checking that the section's text gives it."""
        require(f"`{command}`" in self.section(heading), f"{self.name}, {heading!r}: `{command}` is missing")
        return command

    def unused(self) -> list[str]:
        return [block for name in self.sections for block in self.blocks(name) if (name, block) not in self.used]
