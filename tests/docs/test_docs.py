"""The documentation is consistent with itself and with the code."""

import re
from pathlib import Path

import pytest

from tests.docs.generate import REFERENCE, render_pages
from tests.docs.site import CONTRIBUTORS_INDEX, USERS_INDEX
from tests.support.checkout import ROOT
from tests.support.docs.links import read_prose, resolves

PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/*.md")])


def find_links(page: Path) -> list[str]:
    """Returns the relative links of a page."""
    targets = re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", read_prose(page)))
    return [target for target in targets if not re.match(r"[a-z]+:", target)]


def test_relative_links_and_anchors_resolve():
    broken = [
        f"{page.relative_to(ROOT)}: {link}"
        for page in PAGES
        for link in find_links(page)
        if not resolves(page, link)
    ]
    assert broken == []


def test_no_page_has_the_markers_of_a_merge_conflict():
    marker = re.compile(r"^(<{7}|>{7}) ", re.MULTILINE)
    assert [page for page in PAGES if marker.search(page.read_text())] == []


def find_listed_pages(index: str) -> set[Path]:
    directory = (ROOT / index).parent
    return {(directory / link.partition("#")[0]).resolve() for link in find_links(ROOT / index)}


@pytest.mark.parametrize("directory", [".", "how-to", "reference", "design", "internals"])
def test_an_index_lists_every_page(directory):
    pages = {page.resolve() for page in (ROOT / "docs" / directory).glob("*.md")}
    assert pages - find_listed_pages(USERS_INDEX) - find_listed_pages(CONTRIBUTORS_INDEX) == set()


def test_the_index_for_users_lists_every_guide():
    guides = {page.resolve() for page in ROOT.glob("docs/how-to/*.md")}
    assert guides - find_listed_pages(USERS_INDEX) == set()


def test_only_the_guide_to_upgrades_speaks_of_levels_ballots_or_earlier_versions():
    patterns = ["README.md", "docs/tutorial*.md", "docs/production.md", "docs/how-to/*.md"]
    guides = {page for pattern in patterns for page in ROOT.glob(pattern)}
    history = re.compile(
        r"feature\s+level|\blevel\s+\d|ballot"
        r"|\b(?:versions?|storectl|before|from|of|since|with)\s+1\.\d\b",
        re.IGNORECASE,
    )
    found = [
        f"{page.name}: {words}"
        for page in sorted(guides - {ROOT / "docs/how-to/upgrade.md"})
        for words in history.findall(page.read_text())
    ]
    assert found == []


def find_code_paths(page: Path) -> set[str]:
    return set(re.findall(r"`((?:cli|cluster|ext|s3|storectl)/[\w/.]*)`", page.read_text()))


def test_the_map_names_every_package():
    packages = {
        f"{module.parent.relative_to(ROOT)}/"
        for name in ("cli", "cluster", "ext", "s3")
        for module in (ROOT / name).glob("*/__init__.py")
    }
    assert packages - find_code_paths(ROOT / "docs/ARCHITECTURE.md") == set()


def test_the_map_and_its_pages_name_only_code_that_exists():
    pages = [
        ROOT / "docs/ARCHITECTURE.md",
        ROOT / "docs/design/irreversible-steps.md",
        *ROOT.glob("docs/internals/*.md"),
    ]
    paths = {path for page in pages for path in find_code_paths(page)}
    assert {path for path in paths if not (ROOT / path).exists()} == set()


def test_the_page_on_index_damage_names_only_modules_that_exist():
    paths = re.findall(r"`([\w/]+\.py)`", (ROOT / "docs/design/index-damage.md").read_text())
    package = ROOT / "cluster/engine/local/index_damage"
    modules = [ROOT / path if path.startswith("cluster/") else package / path for path in paths]
    assert modules
    assert [module for module in modules if not module.exists()] == []


def test_the_generated_pages_are_current():
    stale = [path.name for path, text in render_pages().items() if path.read_text() != text]
    assert stale == [], "run `make docs`"


def test_every_documented_log_event_exists():
    rows = re.findall(r"^\| (`.*?) \|", (REFERENCE / "log-events.md").read_text(), re.MULTILINE)
    documented = set(re.findall(r"\w+", " ".join(rows)))
    source = "".join(
        path.read_text()
        for name in ("cli", "cluster", "ext", "s3")
        for path in (ROOT / name).rglob("*.py")
    )
    classes = re.findall(r"^class (\w+)\(msgspec\.Struct", source, re.MULTILINE)
    lines = re.findall(r'\.(?:line|_text|_write)\(\s*"(\w+)"', source)
    assert documented - {*classes, *lines} == set()
