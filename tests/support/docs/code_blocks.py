"""Reads the code blocks of a guide."""

import re

from tests.support.checkout import ROOT


def blocks_of(guide: str, language: str) -> list[str]:
    text = (ROOT / f"docs/how-to/{guide}.md").read_text()
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
