"""The numbers of commands and settings do not grow, so an addition needs a removal.

Lower a cap when you remove something.
"""

from collections.abc import Iterator

import attrs
import click

from cli.main import main
from cluster.state.config import Config

MAX_COMMANDS = 229  # with the groups
MAX_SETTINGS = 71


def walk_commands(group: click.Group) -> Iterator[click.Command]:
    """Yields the commands and groups below a group, also the hidden ones."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        yield command
        if isinstance(command, click.Group):
            yield from walk_commands(command)


def test_the_number_of_commands_does_not_grow():
    commands = list(walk_commands(main))
    assert 0 < len(commands) <= MAX_COMMANDS


def test_the_number_of_settings_does_not_grow():
    assert len(attrs.fields(Config)) <= MAX_SETTINGS
