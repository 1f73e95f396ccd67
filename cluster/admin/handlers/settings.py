"""Handles the operation that shows the settings in force, and keeps secrets out of its response."""

import json
import re
from collections.abc import Callable, Mapping
from typing import Any

import attrs

from cluster.admin.api import settings as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.layout.names import name_of
from cluster.state.config import Config

_HIDDEN = "…"
_URL = re.compile(r"(?P<scheme>\w+://)(?P<user>.*@)?(?P<host>[^/?#]*)(?P<rest>.*)", re.DOTALL)


def settings_operation(current: Callable[[], Config]) -> AdminOperation[api.GetSettings]:
    """Returns the operation GetSettings. `current` returns the settings of this node, which a reload replaces."""

    async def get_settings(context: AdminContext, request: api.GetSettings) -> api.SettingsReport:
        me = name_of(context.node.layout, context.node.core.me)

        async def answer_here() -> api.SettingsReport:
            own = api.NodeSettings(node_name=me, settings=report_settings(current()))
            return api.SettingsReport(nodes=[own], unreachable=[])

        answers, unreachable = await context.ask_nodes(request, answer_here)
        nodes = [node for answer in answers.values() for node in answer.nodes]
        nodes.sort(key=lambda node: (node.node_name != me, node.node_name))
        return api.SettingsReport(nodes=nodes, unreachable=unreachable)

    return AdminOperation(api.GetSettings, get_settings)


def report_settings(config: Config) -> list[api.SettingInForce]:
    """Describes all settings without their secrets.

    Built-in settings name the files that hold secrets, so only their URLs can contain any. Nothing is known about the
    settings of extensions, so all their text is hidden.
    """
    return [
        api.SettingInForce(
            name=field.metadata["name"],
            value=_as_toml(getattr(config, field.name), _shorten_url),
            default=_as_toml(field.default, _shorten_url),
            description=field.metadata["text"],
            is_reloadable=field.metadata["reloads"],
        )
        for field in attrs.fields(Config)
    ]


def _as_toml(value: Any, censor: Callable[[str], str]) -> str:
    """Formats a value as TOML, passing its text through `censor`. Text within a table is hidden altogether."""
    if isinstance(value, Mapping):
        pairs = (
            f"{name} = {_as_toml(member, lambda _: _HIDDEN)}" for name, member in value.items()
        )
        return f"{{{', '.join(pairs)}}}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(_as_toml(element, censor) for element in value)}]"
    shown = value if isinstance(value, int | float) else censor(str(value))
    return json.dumps(shown, ensure_ascii=False)


def _shorten_url(text: str) -> str:
    """Hides all of a URL but its scheme and host. Webhooks often carry their token in the path."""
    url = _URL.fullmatch(text)
    if url is None:
        return text
    if url["user"]:  # the "@" may also be part of the path, so what follows it need not be the host
        return f"{url['scheme']}{_HIDDEN}"
    rest = url["rest"] if url["rest"] in {"", "/"} else f"/{_HIDDEN}"
    return f"{url['scheme']}{url['host']}{rest}"
