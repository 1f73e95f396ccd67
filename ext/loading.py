"""Finds the enabled extensions by their entry points, checks their settings, and sets them up."""

import inspect
from collections.abc import Mapping, Sequence
from importlib.metadata import entry_points
from typing import Any

import msgspec

from cluster.base.errors import ConfigError
from ext.api import Extension

_ENTRY_POINT_GROUP = "storectl.extensions"


def load_extensions(
    names: Sequence[str], settings: Mapping[str, Mapping[str, Any]]
) -> dict[str, Extension]:
    """Imports and sets up the named extensions, and no others.

    An entry point names a function that returns an Extension. If the function has a parameter, it gets the table
    `settings[name]`, converted to the type with which the parameter is annotated.

    Raises:
        ConfigError: An extension is not installed or cannot be set up, its settings are invalid, or there are settings
            for an extension that is not enabled.
    """
    for name in settings.keys() - set(names):
        raise ConfigError(f"[ext.{name}] would have no effect: add {name!r} to node.extensions")
    return {name: _load(name, settings.get(name, {})) for name in names}


def _load(name: str, table: Mapping[str, Any]) -> Extension:
    installed = entry_points(group=_ENTRY_POINT_GROUP)
    if name not in installed.names:
        known = ", ".join(sorted(installed.names)) or "none"
        raise ConfigError(f"node.extensions: {name!r} is not installed (installed: {known})")
    try:
        setup = installed[name].load()
        kinds = [
            one.annotation for one in inspect.signature(setup, eval_str=True).parameters.values()
        ]
        known_settings = {
            field.encode_name for kind in kinds for field in msgspec.structs.fields(kind)
        }
        for unknown in sorted(table.keys() - known_settings):
            raise ConfigError(f"unknown setting ext.{name}.{unknown}")  # noqa: TRY301
        extension = setup(*(msgspec.convert(table, kind) for kind in kinds))
    except ConfigError:
        raise
    except msgspec.ValidationError as error:
        raise ConfigError(f"[ext.{name}]: {error}") from error
    except Exception as error:
        raise ConfigError(f"the extension {name!r} cannot be loaded: {error!r}") from error
    if not isinstance(extension, Extension):
        raise ConfigError(f"the entry point of the extension {name!r} does not return an Extension")
    return extension
