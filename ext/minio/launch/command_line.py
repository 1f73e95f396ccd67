"""Parses the command line of `minio`. Pure."""

import argparse
import re
from collections.abc import Sequence
from typing import NoReturn

import attrs

_HAS_NO_EFFECT = {
    "ftp": "there is no FTP server; `rclone serve ftp` can be put in front of a bucket",
    "sftp": "there is no SFTP server; `rclone serve sftp` can be put in front of a bucket",
    "compat": "ETags are always those of S3",
    "no-compat": "ETags are always those of S3",
}


class UsageError(Exception):
    """The command line cannot be served. The message says what to do."""


@attrs.frozen(kw_only=True)
class CommandLine:
    """The arguments of `minio server`. `unused` has advice for each option that was given and has no effect."""

    volumes: Sequence[str]
    address: str
    console_address: str
    certs_dir: str
    config: str
    json: bool
    quiet: bool
    unused: dict[str, str]


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UsageError(f"{message}. See `storectl server --help`")


def parse_command_line(arguments: Sequence[str]) -> CommandLine:
    """Parses what follows the program's name. Options may stand anywhere. Raises UsageError."""
    parser = _Parser(add_help=False, allow_abbrev=False)
    parser.add_argument("words", nargs="*")
    for names in (
        ["--address"],
        ["--console-address"],
        ["--certs-dir", "-S"],
        ["--config-dir", "-C"],
        ["--config"],
        ["--ftp"],
        ["--sftp"],
    ):
        parser.add_argument(*names, default="")
    for name in ("--json", "--quiet", "--anonymous", "--compat", "--no-compat"):
        parser.add_argument(name, action="store_true")
    # Programs in Go also take long options with one hyphen.
    parsed = parser.parse_intermixed_args(
        [re.sub(r"^-(?=[a-z]{2})", "--", argument) for argument in arguments]
    )
    command, *volumes = parsed.words or [""]
    if command == "gateway":
        raise UsageError(
            "there is no gateway mode: run `server DIR`, and copy the data with `storectl migrate`"
        )
    if command != "server":
        raise UsageError("of MinIO's commands, there is only `server`")
    if parsed.anonymous:
        raise UsageError(
            "the server's log never holds secrets, but it cannot hide the names of buckets and keys: remove --anonymous"
        )
    return CommandLine(
        volumes=volumes,
        address=parsed.address,
        console_address=parsed.console_address,
        certs_dir=parsed.certs_dir or (parsed.config_dir and f"{parsed.config_dir}/certs"),
        config=parsed.config,
        json=parsed.json,
        quiet=parsed.quiet,
        unused={
            f"--{name}": advice
            for name, advice in _HAS_NO_EFFECT.items()
            if getattr(parsed, name.replace("-", "_"))
        },
    )
