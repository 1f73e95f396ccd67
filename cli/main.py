"""The storectl command line."""

import importlib
from collections.abc import Iterator, Mapping

import click

# The module and the name of each group of commands.
_GROUPS = {
    "account": ("cli.bucket_commands", "account"),
    "bucket": ("cli.bucket_commands", "bucket"),
    "chaos": ("cli.chaos.commands", "chaos"),
    "cluster": ("cli.cluster_commands", "cluster_group"),
    "config": ("cli.cluster_commands", "config_group"),
    "drive": ("cli.drive_commands", "drive"),
    "encryption-key": ("cli.encryption_key_commands", "encryption_key"),
    "heal": ("cli.upkeep_commands", "heal"),
    "key": ("cli.access_commands", "key"),
    "layout": ("cli.layout_commands", "layout"),
    "node": (__name__, "node"),
    "object": ("cli.cluster_commands", "object_group"),
    "policy": ("cli.access_commands", "policy"),
    "salvage": ("cli.salvage.command", "salvage_command"),
    "scrub": ("cli.upkeep_commands", "scrub"),
    "user": ("cli.access_commands", "user"),
}
_NODE_COMMANDS = {
    "accept-clock": ("cli.node_commands", "node_accept_clock"),
    "list": ("cli.node_commands", "node_list"),
    "maintenance": ("cli.restart_commands", "node_maintenance"),
    "ok-to-stop": ("cli.restart_commands", "node_ok_to_stop"),
    "remove": ("cli.node_commands", "node_remove"),
    "retire": ("cli.node_commands", "node_retire"),
    "start": ("cli.start_command", "node_start"),
    "token": ("cli.node_commands", "node_token"),
}


class _Commands(Mapping[str, click.Command]):
    """Loads a command when it is used: a node would keep the others in memory for all its life."""

    def __init__(self, places: Mapping[str, tuple[str, str]]) -> None:
        self._places = places

    def __getitem__(self, word: str) -> click.Command:
        module, name = self._places[word]
        command: click.Command = getattr(importlib.import_module(module), name)
        return command

    def __iter__(self) -> Iterator[str]:
        return iter(self._places)

    def __len__(self) -> int:
        return len(self._places)


@click.group(commands=_Commands(_NODE_COMMANDS))
def node() -> None:
    """Run a node, let others join, and see who is there."""


@click.group(commands=_Commands(_GROUPS), context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="storectl")
def main() -> None:
    """An S3-compatible object store that runs as a cluster of equal peers.

    Exit statuses: 0 done, 1 failed, 2 wrong command line, 3 a setting, folder, key or policy cannot be used,
    4 no node answers, 5 not found, 6 quorum lost.
    """


if __name__ == "__main__":
    main()
