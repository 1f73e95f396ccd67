"""Checks that the sweep of disk faults either covers each documented file, or gives a reason why it does not."""

import re

import pytest

from tests.support.checkout import ROOT
from tests.support.disks.sweep.verdicts import KNOWN_FILES

FORMATS = ROOT / "docs/formats"


@pytest.mark.parametrize("page", ["README.md", "state-directory.md"])
def test_every_documented_file_is_known(page):
    tables = re.findall(r"\| File \| Content \|\n((?:\|.*\n)+)", (FORMATS / page).read_text())
    assert tables
    names = "".join(line.split("|")[1] for line in "".join(tables).splitlines())
    assert set(re.findall(r"`([^`/]+)[^`]*`", names)) - KNOWN_FILES == set()
