"""The lists of commands in the help."""

import re

import click
from click.testing import CliRunner

from cli.main import main


def help_of(*words):
    return CliRunner().invoke(main, [*words, "--help"]).stdout


def test_every_command_is_in_one_section_and_the_first_steps_come_first():
    sections = help_of().partition("Start here:")[2]
    listed = re.findall(r"^  (\S+)  ", sections, re.MULTILINE)
    assert sorted(listed) == sorted(name for name, one in main.commands.items() if not one.hidden)
    assert listed[:2] == ["node", "cluster"]


def test_no_summary_is_cut_off():
    groups = [(name,) for name, one in main.commands.items() if isinstance(one, click.Group)]
    assert [
        words for words in [(), *groups] if re.search(r"\w\.\.\.$", help_of(*words), re.MULTILINE)
    ] == []


def test_add_and_create_stand_for_each_other():
    for group, verb, synonym in ("user", "add", "create"), ("bucket", "create", "add"):
        commands = main.commands[group].commands
        assert commands[synonym].callback is commands[verb].callback
        assert f"{group} {synonym} [OPTIONS]" in help_of(group, synonym)
        assert f"\n  {synonym} " not in help_of(group)
