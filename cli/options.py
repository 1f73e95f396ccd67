"""Options that many commands have."""

from pathlib import Path

import click

STATE = click.option(
    "--state",
    envvar="STORECTL_STATE",
    type=click.Path(path_type=Path, readable=False),  # the commands have better advice than click
    help="The node's state folder (or STORECTL_STATE).",
)
JSON = click.option("--json", "as_json", is_flag=True, help="For scripts: JSON on standard output.")
CONFIG_FILE = click.option(
    "--config", "config_file", type=click.Path(path_type=Path), help="TOML file with settings."
)
