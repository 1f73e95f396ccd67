"""The files in deploy/ keep up with the project."""

import re
import tomllib
from pathlib import Path

from cluster.node.join.address import peer_address
from cluster.state.config import load_config

ROOT = Path(__file__).parents[2]


def test_the_image_gets_every_package_of_the_project():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    packages = project["tool"]["hatch"]["build"]["targets"]["wheel"]["only-include"]
    steps = (ROOT / "deploy/Containerfile").read_text().splitlines()
    assert [
        package for package in packages if f"COPY {package} /source/{package}" not in steps
    ] == []


def test_the_settings_of_the_image_and_of_the_example_file_are_enough_for_a_start():
    image = dict(re.findall(r"(STORECTL_\w+)=(\S+)", (ROOT / "deploy/Containerfile").read_text()))
    for config in load_config(None, image, {}), load_config(ROOT / "deploy/storectl.toml", {}, {}):
        assert config.address == ("", 9000)
        assert not config.peer_listen or peer_address(config)
