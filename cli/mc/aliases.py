"""Finds the server behind an alias: in MC_HOST_NAME, in the configuration of MinIO's client, or in this container."""

import json
import os
import re
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from cli.mc.session import McError, mc_options
from cluster.base.presence import exists
from cluster.state.input_files import read_text

_FILE = "config.json"
_HOST = re.compile(r"(https?://)(?:([^:]*):([^:]*)(?::(.*))?@)?([^@/]+)/?")


class McAlias(msgspec.Struct, frozen=True, rename="camel"):
    """An entry of the configuration file."""

    url: str
    access_key: str = ""
    secret_key: str = ""
    session_token: str = ""
    api: str = "s3v4"
    path: str = "auto"


class _Configuration(msgspec.Struct, frozen=True):
    version: str = "10"
    aliases: dict[str, McAlias] = {}


_DECODER = msgspec.json.Decoder(_Configuration)


def find_alias(name: str) -> McAlias | None:
    """Returns an alias, or None. Unless it is defined, `local` is the node of this container. Raises McError."""
    if text := os.environ.get(f"MC_HOST_{name}"):
        if (match := _HOST.fullmatch(text)) is None:
            raise McError(
                f"MC_HOST_{name} must have the form http://ACCESS_KEY:SECRET_KEY@HOST:PORT"
            )
        scheme, *keys, host = match.groups("")
        return McAlias(scheme + host, *keys)
    alias = read_aliases().get(name)
    if alias is None and name == "local":
        return _find_own_node()
    return alias


def require_alias(target: str) -> McAlias:
    """Returns the alias with which a target begins. Raises McError."""
    name = target.partition("/")[0]
    if (alias := find_alias(name)) is None:
        raise McError(
            f"there is no alias `{name}`: run `mc alias set {name} URL ACCESS_KEY SECRET_KEY`"
        )
    return alias


def read_aliases() -> dict[str, McAlias]:
    """Returns the stored aliases. Raises McError, ConfigError or OSError."""
    file = mc_directory() / _FILE
    if not exists(file):
        return {}
    try:
        return _DECODER.decode(read_text(file)).aliases
    except (msgspec.DecodeError, RecursionError) as error:
        raise McError(f"{file} cannot be used: {error}") from error


def write_aliases(aliases: Mapping[str, McAlias]) -> None:
    """Replaces the stored aliases atomically, in a file that only this user can read. Raises McError or OSError."""
    mc_directory().mkdir(0o700, parents=True, exist_ok=True)
    directory = mc_directory()  # checks its owner, now that it exists
    with tempfile.NamedTemporaryFile(dir=directory, delete=False) as file:
        file.write(msgspec.json.encode(_Configuration(aliases=dict(aliases))))
    Path(file.name).replace(directory / _FILE)


def mc_directory() -> Path:
    """Returns the configuration directory, which is in memory if the home directory is read-only. Raises McError."""
    if named := mc_options().config_dir:
        return Path(named)
    home = Path(os.environ.get("HOME", "/"))
    if os.access(home, os.W_OK) or os.access(home / ".mc", os.R_OK):
        return home / ".mc"
    directory = Path(f"/dev/shm/mc-{os.geteuid()}")  # noqa: S108 - its owner is checked
    with suppress(FileNotFoundError):
        if directory.lstat().st_uid != os.geteuid():
            raise McError(
                f"{directory} belongs to another user: name a directory with --config-dir"
            )
    return directory


def _find_own_node() -> McAlias:
    """Returns the alias of this container's node. As in Bitnami's image, it has the root keys if it can read them."""
    keys = _read_state("root-credentials.json")
    return McAlias(
        _read_state("endpoint.json").get("s3", "http://localhost:9000"),
        keys.get("access_key", os.environ.get("MINIO_ROOT_USER", "")),
        keys.get("secret_key", os.environ.get("MINIO_ROOT_PASSWORD", "")),
    )


def _read_state(name: str) -> dict[str, str]:
    """Returns a JSON file of the node's state directory, or an empty dictionary if it cannot be read."""
    state = Path(os.environ.get("STORECTL_STATE", "/state"))
    for directory in (state, state / "storectl-state"):
        with suppress(OSError, ValueError):
            return dict(json.loads((directory / name).read_text()))
    return {}
