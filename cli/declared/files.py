"""Reads and writes declaration files, which are YAML or JSON, and reads the secrets that they refer to."""

import os
from pathlib import Path
from typing import Any

import msgspec
import yaml

from cli.declared.model import Declaration, SecretSource
from cluster.base.errors import ConfigError

_TIMESTAMP = "tag:yaml.org,2002:timestamp"
_MERGE = "tag:yaml.org,2002:merge"


class _Loader(yaml.SafeLoader):
    """Refuses duplicate keys, and leaves dates as text, so that a policy's `Version: 2012-10-17` needs no quotes."""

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


_Loader.add_constructor(_TIMESTAMP, lambda _, node: node.value)


def read_declaration(path: Path) -> Declaration:
    """Reads a file. Raises ConfigError."""
    try:
        with path.open("rb") as file:
            content = yaml.load(file, _Loader)  # noqa: S506 - it is a SafeLoader
        return msgspec.convert({} if content is None else content, Declaration)
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
    except yaml.MarkedYAMLError as error:
        line = f", line {error.problem_mark.line + 1}" if error.problem_mark else ""
        raise ConfigError(f"{path}{line}: {error.problem}") from error
    except (yaml.YAMLError, msgspec.ValidationError, RecursionError) as error:
        raise ConfigError(f"{path}: {error}") from error


def resolve_secret(source: SecretSource, directory: Path) -> str:
    """Returns a secret. A relative file is in `directory`, and its final line break is ignored. Raises ConfigError."""
    try:
        secret = (directory / source.file).read_text() if source.file else os.getenv(source.env, "")
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"the secret in {source.file} cannot be read: {error}") from error
    if not (secret := secret.rstrip("\r\n")):
        raise ConfigError(f"the secret in {source.file or f'${source.env}'} is missing or empty")
    return secret


def format_yaml(content: object) -> str:
    """Formats a declaration, or a part of one, with its fields in their order."""
    plain = msgspec.json.decode(msgspec.json.encode(content))  # without tuples and shared objects
    return yaml.safe_dump(plain, sort_keys=False, allow_unicode=True, width=120)
