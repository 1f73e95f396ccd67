"""Builds the documentation as a static site with search, in .cache/site. A dead link or anchor fails the build.

The pages keep the relative paths that they have in the repository, so the same links work in both places. The
navigation is that of the two indexes.
"""

import re
import shutil
import subprocess
import sys

import yaml

from tests.support.checkout import ROOT

SOURCE, SITE = ROOT / ".cache/site-source", ROOT / ".cache/site"
PUBLISHED = (":(glob)*.md", "docs", "deploy", "examples")
USERS_INDEX, CONTRIBUTORS_INDEX = "docs/README.md", "docs/internals/README.md"


def read_sections(index: str) -> list[dict]:
    """Returns the pages of each section of an index. Links to a heading or to an index are left out."""
    pages: list[str | dict] = [index]
    sections = [{"Start": pages}]
    for line in (ROOT / index).read_text().splitlines():
        if line.startswith("## "):
            pages = []
            sections.append({line.removeprefix("## "): pages})
        for title, link in re.findall(r"\[([^]]+)\]\(([^)#]+\.md)\)", line):
            path = str(((ROOT / index).parent / link).resolve().relative_to(ROOT.resolve()))
            if path not in (USERS_INDEX, CONTRIBUTORS_INDEX):
                pages.append({title[0].upper() + title[1:]: path})
    return sections


def read_navigation() -> list[dict]:
    """Returns a tab for each section of the users' index, and one for the contributors' index."""
    return [
        {"Home": "README.md"},
        *read_sections(USERS_INDEX),
        {"Contribute": read_sections(CONTRIBUTORS_INDEX)},
    ]


def configure() -> dict:
    """Returns the configuration of Zensical, which has the format of MkDocs."""
    palette = [
        {"media": "(prefers-color-scheme: light)", "scheme": "default"},
        {"media": "(prefers-color-scheme: dark)", "scheme": "slate"},
    ]
    mermaid = {"name": "mermaid", "class": "mermaid"}
    return {
        "site_name": "storectl",
        "docs_dir": SOURCE.name,
        "site_dir": SITE.name,
        "nav": read_navigation(),
        "use_directory_urls": False,
        "validation": {"unrecognized_links": "warn", "anchors": "warn"},
        "theme": {
            "font": False,
            "palette": palette,
            "features": ["navigation.tabs", "navigation.sections", "content.code.copy"],
        },
        "markdown_extensions": [
            {"toc": {"permalink": True}},
            {"pymdownx.superfences": {"custom_fences": [mermaid]}},
        ],
    }


def main() -> None:
    shutil.rmtree(SOURCE, ignore_errors=True)
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "--", *PUBLISHED]
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).splitlines():
        (SOURCE / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, SOURCE / name)
    configuration = ROOT / ".cache/mkdocs.yml"
    configuration.write_text(yaml.safe_dump(configure()))
    command = [sys.executable, "-m", "zensical", "build", "--strict", "-f", str(configuration)]
    if subprocess.run(command, check=False).returncode != 0:
        sys.exit("The site has errors; see above.")
    print(f"To read the site, run: python3 -m http.server --directory {SITE.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
