"""Finds the enabled extensions by their entry points, checks their settings, and sets them up."""

import inspect
from collections.abc import Mapping, Sequence
from importlib.metadata import EntryPoint, entry_points
from typing import Any

import msgspec

from cluster.base.errors import ConfigError
from ext.api import Extension
from storectl._private import describe_load_error

_ENTRY_POINT_GROUP = "storectl.extensions"
# The setup functions of the extensions that every node loads, as "module:function" by name.
BUILT_IN_EXTENSIONS: Mapping[str, str] = {
    "access_log": "ext.access_log.extension:setup_access_log",
    "console": "ext.console.extension:setup_console",
    "ldap": "ext.identity.ldap.extension:setup_ldap",
    "key_server": "ext.key_server.extension:setup_key_server",
    "metrics": "ext.metrics.extension:setup_metrics",
    "notifications": "ext.notifications.extension:setup_notifications",
    "oidc": "ext.identity.oidc.extension:setup",
    "remotes": "ext.remotes.operations:setup_remotes",
    "replication": "ext.replication.extension:setup_replication",
    "website": "ext.website.extension:setup_website",
    "tier": "ext.tier.extension:setup_tier",
}
# Those that every node has, but loads only if node.extensions names them.
_ON_REQUEST: Mapping[str, str] = {"iam": "ext.iam.extension:setup_iam"}


def load_extensions(
    names: Sequence[str], settings: Mapping[str, Mapping[str, Any]], disabled: Sequence[str] = ()
) -> dict[str, Extension]:
    """Imports and sets up the built-in extensions that are not `disabled`, the named ones, and no others.

    An entry point names a function that returns an Extension. If the function has a parameter, it gets the table
    `settings[name]`, converted to the type with which the parameter is annotated.

    Raises:
        ConfigError: An extension is not installed or cannot be set up, its settings are invalid, or there are settings
            for an extension that is not enabled.
    """
    enabled = _list_enabled(names, disabled)
    for name in settings:
        if name not in enabled:
            raise ConfigError(f"[ext.{name}] would have no effect: add {name!r} to node.extensions")
    loaded = {name: _load(name, settings.get(name, {})) for name in enabled}
    _check_combination(loaded)
    return loaded


def _list_enabled(names: Sequence[str], disabled: Sequence[str]) -> list[str]:
    """Returns each name once, those of the built-in extensions first. Raises ConfigError."""
    for name in disabled:
        if name not in BUILT_IN_EXTENSIONS:
            known = ", ".join(BUILT_IN_EXTENSIONS)
            raise ConfigError(
                f"node.disabled_extensions: {name!r} is not built in (built in: {known})"
            )
    built_in = [name for name in BUILT_IN_EXTENSIONS if name not in disabled]
    return list(dict.fromkeys([*built_in, *names]))


def _check_combination(loaded: Mapping[str, Extension]) -> None:
    """Raises ConfigError if an extension lacks one that it requires, or several add a key server."""
    for name, extension in loaded.items():
        if missing := set(extension.requires) - loaded.keys():
            raise ConfigError(
                f"the extension {name!r} needs {min(missing)!r}, which is not enabled"
            )
    servers = [name for name, extension in loaded.items() if extension.key_server is not None]
    if len(servers) > 1:
        raise ConfigError(f"the extensions {' and '.join(servers)} each add a key server: keep one")


def _find(name: str) -> EntryPoint:
    if setup := BUILT_IN_EXTENSIONS.get(name) or _ON_REQUEST.get(name):
        return EntryPoint(name, setup, _ENTRY_POINT_GROUP)
    installed = entry_points(group=_ENTRY_POINT_GROUP)
    if name not in installed.names:
        known = ", ".join(sorted({*installed.names, *_ON_REQUEST}))
        raise ConfigError(f"node.extensions: {name!r} is not installed (installed: {known})")
    return installed[name]


def _load(name: str, table: Mapping[str, Any]) -> Extension:
    entry_point = _find(name)
    try:
        setup = entry_point.load()
        parameters = inspect.signature(setup, eval_str=True).parameters.values()
        kinds = [parameter.annotation for parameter in parameters]
        known_settings = {
            field.encode_name for kind in kinds for field in msgspec.structs.fields(kind)
        }
        if unknown := table.keys() - known_settings:
            raise ConfigError(f"unknown setting ext.{name}.{min(unknown)}")  # noqa: TRY301
        extension = setup(*(msgspec.convert(table, kind) for kind in kinds))
    except ConfigError:
        raise
    except msgspec.ValidationError as error:
        raise ConfigError(f"[ext.{name}]: {error}") from error
    except Exception as error:
        reason = describe_load_error(error)
        raise ConfigError(f"the extension {name!r} cannot be loaded: {reason}") from error
    if not isinstance(extension, Extension):
        raise ConfigError(f"the entry point of the extension {name!r} does not return an Extension")
    return extension
