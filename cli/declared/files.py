"""Reads and writes declaration files, which are YAML or JSON, and reads the secrets that they refer to."""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import yaml

from cli.declared.model import Declaration, SecretSource
from cluster.base.errors import ConfigError

_TAG = "tag:yaml.org,2002:"
_MERGE = f"{_TAG}merge"
_BOOLEANS = {"true": True, "false": False}


class _Loader(yaml.SafeLoader):
    """Refuses duplicate keys, and leaves everything as text that is not plainly an integer, a boolean or null.

    YAML 1.1 would make 8 of the prefix `010`, false of `no`, and a date of a policy's `Version: 2012-10-17`.
    """

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        seen = set()
        for key, _ in node.value:
            if isinstance(key, yaml.ScalarNode) and key.tag != _MERGE:
                if key.value in seen:
                    raise yaml.MarkedYAMLError(
                        problem=f"{key.value} is declared twice", problem_mark=key.start_mark
                    )
                seen.add(key.value)
        return super().construct_mapping(node, deep)


def _construct_scalar(loader: _Loader, node: Any) -> object:
    text = loader.construct_scalar(node)
    if re.fullmatch("0|-?[1-9][0-9]*", text):
        return int(text)
    return _BOOLEANS.get(text.lower(), text)


for _kind in ("bool", "float", "int", "timestamp"):
    _Loader.add_constructor(f"{_TAG}{_kind}", _construct_scalar)


def read_declaration(path: Path) -> Declaration:
    """Reads a file. Raises ConfigError."""
    try:
        with path.open("rb") as file:
            content = yaml.load(file, _Loader)  # noqa: S506 - it is a SafeLoader
        return _convert({} if content is None else content)
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
    except yaml.MarkedYAMLError as error:
        line = f", line {error.problem_mark.line + 1}" if error.problem_mark else ""
        raise ConfigError(f"{path}{line}: {error.problem}") from error
    except (yaml.YAMLError, msgspec.ValidationError, ValueError, RecursionError) as error:
        raise ConfigError(f"{path}: {error}") from error


def _convert(content: object) -> Declaration:
    if isinstance(content, dict):
        for section, entries in content.items():
            if isinstance(entries, dict):
                _validate_entries(section, entries)
    return msgspec.convert(content, Declaration)


def _validate_entries(section: object, entries: Mapping[object, object]) -> None:
    """Validates each entry by itself, because msgspec's errors do not name the keys of a mapping."""
    for name, entry in entries.items():
        try:
            msgspec.convert({section: {name: entry}}, Declaration)
        except msgspec.ValidationError as error:
            raise ValueError(str(error).replace("[...]", f".{name}", 1)) from error


def resolve_secret(source: SecretSource, directory: Path, environment: Mapping[str, str]) -> str:
    """Returns a secret. A relative file is in `directory`, and its final line break is ignored. Raises ConfigError."""
    try:
        if source.file:
            secret = (directory / source.file).read_text()
        else:
            secret = environment.get(source.env, "")
    except (OSError, ValueError) as error:
        raise ConfigError(f"the secret in {source.file} cannot be read: {error}") from error
    secret = secret.rstrip("\r\n")
    if not secret:
        raise ConfigError(f"the secret in {source.file or f'${source.env}'} is missing or empty")
    return secret


def format_yaml(content: object) -> str:
    """Formats a declaration, or a part of one, with its fields in their order."""
    # This leaves no tuples and no shared objects. msgspec's JSON would refuse a policy with half a surrogate pair.
    plain = json.loads(json.dumps(msgspec.to_builtins(content)))
    return yaml.safe_dump(plain, sort_keys=False, allow_unicode=True, width=120)
