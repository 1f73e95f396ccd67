"""What all commands of `mc` share: the global options, the output, and the error that ends a command."""

import json
import sys
from collections.abc import Callable, Iterable
from typing import NamedTuple

import click

from cli.output.text import without_controls
from cluster.state.input_files import MAX_SECRET_BYTES, check_visible, trim


class McError(Exception):
    """A command has failed. `code` is the error code of the server, if that has refused a request."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class McOptions(NamedTuple):
    """The options that every command takes."""

    as_json: bool
    is_insecure: bool
    config_dir: str


def mc_options() -> McOptions:
    """Returns the options of the running command."""
    options: McOptions = click.get_current_context().obj
    return options


def say(*lines: str, **fields: object) -> None:
    """Prints a result: the lines, or with --json the fields. Scripts search both, so they are worded as MinIO's are."""
    if mc_options().as_json:
        print(json_line({"status": "success"} | fields), flush=True)
    else:
        print("\n".join(map(without_controls, lines)), flush=True)


def say_note(text: str) -> None:
    """Prints a line on standard error."""
    print(f"mc: {without_controls(text)}", file=sys.stderr)


def say_error(error: object, options: McOptions) -> None:
    """Prints the reason of a failure."""
    if options.as_json:
        print(json_line({"status": "error", "error": {"message": str(error)}}))
    else:
        say_note(f"<ERROR> {error}")


def json_line(document: object) -> str:
    """Returns JSON without spaces."""
    return json.dumps(document, separators=(",", ":"))


def for_each_target(targets: Iterable[str], work: Callable[[str], None]) -> None:
    """Handles every target, and afterwards exits with status 1 if any has failed."""
    has_failed = False
    for target in targets:
        try:
            work(target)
        except (McError, OSError) as error:
            say_error(f"`{target}`: {error}", mc_options())
            has_failed = True
    if has_failed:
        sys.exit(1)


def given_or_read(value: str | None, prompt: str) -> str:
    """Returns an argument, or a line of standard input if it was left out."""
    if value is not None:
        return value
    if sys.stdin.isatty():
        return str(click.prompt(prompt, hide_input=True))
    line = trim(sys.stdin.readline(MAX_SECRET_BYTES))  # an anonymous alias has empty keys
    check_visible(line, "the standard input")
    return line


def also_named(group: click.Group, name: str) -> Callable[[click.Command], click.Command]:
    """Returns a decorator that adds a command to a group under a further name. See `command_name`."""

    def add(command: click.Command) -> click.Command:
        group.add_command(command, name)
        return command

    return add


def command_name() -> str:
    """Returns the last word of the name by which the running command was called."""
    return click.get_current_context().command_path.split()[-1]
