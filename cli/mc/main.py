"""Finds and runs a command of `mc`. Health checks run every few seconds, so only its own module is loaded."""

import argparse
import importlib
import os
from collections.abc import Sequence

import click

from cli.mc.session import McError, McOptions, say_error
from cli.output.text import print_line
from cluster.base.errors import ConfigError
from cluster.base.version import __version__

# The commands by their module, in which a group such as MC_HEALTH holds them.
_MODULES = {
    "health": ("ready", "ping"),
    "alias_commands": ("alias",),
    "buckets": ("mb", "rb", "anonymous", "version", "quota", "ilm", "event"),
    "objects": ("ls", "stat", "find", "cat", "pipe", "cp", "mirror", "rm"),
    "admin": ("admin",),
}
# Other and older spellings of the first words. They are replaced in this order.
_SPELLINGS = {
    "config host": "alias",
    "alias add": "alias set",
    "ilm add": "ilm rule add",
    "ilm ls": "ilm rule ls",
    "admin policy add": "admin policy create",
    "admin user svcacct set": "admin user svcacct edit",
}
_SYNONYMS = {"list": "ls", "remove": "rm"}
_ANY_CLIENT = "an S3 client, such as the AWS CLI or rclone"
# What to use instead of a command or an option that is missing, by the last of its words that is listed.
_EQUIVALENTS = {
    **dict.fromkeys(("mb", "rb", "version", "quota", "du", "bucket"), "`storectl bucket`"),
    **dict.fromkeys(("anonymous", "ilm", "event", "cors", "encrypt"), "`storectl apply`"),
    **dict.fromkeys(("tag", "retention"), f"`storectl apply` for a bucket, or {_ANY_CLIENT}"),
    **dict.fromkeys(("svcacct", "accesskey"), "`storectl key`"),
    **dict.fromkeys(("ready", "ping"), "`storectl cluster status`"),
    **{
        word: f"`storectl {word}`"
        for word in (
            "user",
            "group",
            "policy",
            "share",
            "watch",
            "tier",
            "heal",
            "trace",
            "top",
            "config",
            "ldap",
        )
    },
    "admin": "the commands of `storectl --help`",
    "alias": "`storectl profile`",
    "batch": "`storectl migrate`",
    "decommission": "`storectl node retire`",
    "idp": "`storectl oidc`",
    "kms": "`storectl encryption-key`",
    "logs": "`storectl trace`",
    "mirror": "`storectl migrate`, `storectl replication` or rclone",
    "prometheus": "`storectl token` and /metrics on the console's port",
    "replicate": "`storectl replication`",
    "support": "`storectl doctor`",
}


def run_mc(arguments: Sequence[str]) -> int:
    """Runs a command line, and returns its exit status. As with MinIO's client, that of every failure is 1."""
    options = McOptions(as_json=False, is_insecure=False, config_dir="")
    names: list[str] = []
    try:
        options, words = _take_options(arguments)
        if words[:1] in ([], ["--help"], ["-h"], ["--version"], ["-v"]):
            listed = ", ".join(sorted(name for commands in _MODULES.values() for name in commands))
            print_line(f"mc version storectl-{__version__}")
            print_line(f"This is not MinIO's client. Commands: {listed}")
            return 0 if words else 1
        words = _respell(words)
        command, names = _find_command(words)
        command.main(
            words[len(names) :],
            " ".join(["mc", *names]),
            standalone_mode=False,
            obj=options,
            help_option_names=["-h", "--help"],
        )
    except click.NoSuchOption as error:
        say_error(_describe_missing([*names, error.option_name]), options)
    except click.ClickException as error:
        say_error(f"{error.format_message()} See `mc {' '.join(names)} --help`.", options)
    except (McError, ConfigError, OSError, UnicodeError, argparse.ArgumentError) as error:
        say_error(error, options)
    except click.Abort:
        return 130
    else:
        return 0
    return 1


def _take_options(arguments: Sequence[str]) -> tuple[McOptions, list[str]]:
    """Returns the global options, which may stand anywhere, and the other words."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False, exit_on_error=False)
    for name in ("json", "insecure"):
        is_on = os.environ.get(f"MC_{name.upper()}", "").lower() in {"1", "t", "true"}
        parser.add_argument(f"--{name}", action="store_true", default=is_on)
    # There are never progress bars, colours or a pager.
    parser.add_argument(
        "--quiet", "-q", "--no-color", "--disable-pager", "--dp", action="store_true"
    )
    parser.add_argument("--config-dir", "-C", default=os.environ.get("MC_CONFIG_DIR", ""))
    end = arguments.index("--") if "--" in arguments else len(arguments)
    parsed, words = parser.parse_known_args(arguments[:end])
    return McOptions(parsed.json, parsed.insecure, parsed.config_dir), [*words, *arguments[end:]]


def _respell(words: list[str]) -> list[str]:
    """Returns the command line with the current spelling of its command. Raises McError."""
    if (
        words[0] == "policy"
    ):  # MinIO's client does nothing, so the bucket of an old job has been private
        raise McError(
            "`mc policy` has no effect. Remove it, or use `mc anonymous` to change public access."
        )
    for old, new in _SPELLINGS.items():
        count = len(old.split())
        if words[:count] == old.split():
            words = [*new.split(), *words[count:]]
    return words


def _find_command(words: Sequence[str]) -> tuple[click.Command, list[str]]:
    """Returns a command and the words that name it. Raises McError."""
    module = next((name for name, commands in _MODULES.items() if words[0] in commands), None)
    if module is None:
        # What replaces `mc idp` depends on its next word.
        name_length = 2 if words[0] == "idp" else 1
        raise McError(_describe_missing(words[:name_length]))
    command = getattr(importlib.import_module(f"cli.mc.{module}"), f"MC_{module.upper()}")
    names: list[str] = []
    for word in words:
        if not isinstance(command, click.Group) or word.startswith("-"):
            break
        names.append(word)
        command = command.commands.get(_SYNONYMS.get(word, word))
        if command is None:
            raise McError(_describe_missing(names))
    return command, names


def _describe_missing(words: Sequence[str]) -> str:
    """Returns the error for a command or an option that this program lacks, with what to use instead."""
    instead = next(
        (_EQUIVALENTS[word] for word in reversed(words) if word in _EQUIVALENTS), _ANY_CLIENT
    )
    return f"the mc of storectl's image does not have `mc {' '.join(words)}`. Use {instead}."
