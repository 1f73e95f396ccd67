"""Keeps a policy as a client of MinIO has written it, in the field Id of its translation. Pure.

Only the translation is enforced. Every version of storectl ignores the Id, so all nodes decide alike, with or without
the extension. Anybody who may write a policy can edit it and keep or forge its Id. An original is therefore returned
only if translating it again gives the stored policy (ADR 42).
"""

import json
from collections.abc import Callable
from typing import Any

import msgspec

from cluster.access.records import MAX_DOCUMENT
from s3.policies.conditions import PolicyError

_Json = dict[str, Any]
_PREFIX = "MinIO original: "


def encode_with_original(translated: _Json, original: _Json) -> str:
    """Returns the text to store. It lacks the original if that is the same, or if both together are too long."""
    if translated == original:
        return _encode(translated)
    both = _encode(translated | {"Id": _PREFIX + _encode(original)})
    return both if len(both) <= MAX_DOCUMENT else _encode(translated)


def find_original(stored: _Json, translate: Callable[[_Json], _Json]) -> _Json | None:
    """Returns the original of which a stored policy is the translation, if any. `translate` may raise PolicyError."""
    if not _has_original(stored):
        return None
    try:
        original = msgspec.json.decode(stored["Id"].removeprefix(_PREFIX), type=_Json)
        translated = translate(original)
    except msgspec.MsgspecError, UnicodeError, RecursionError, PolicyError:
        return None
    return original if _without_id(translated) == _without_id(stored) else None


def without_original(stored: _Json) -> _Json:
    """Returns a stored policy without the original that it carries."""
    return _without_id(stored) if _has_original(stored) else stored


def _has_original(stored: _Json) -> bool:
    identifier = stored.get("Id")
    return isinstance(identifier, str) and identifier.startswith(_PREFIX)


def _without_id(document: _Json) -> _Json:
    return {name: value for name, value in document.items() if name != "Id"}


def _encode(document: _Json) -> str:
    return json.dumps(document, separators=(",", ":"))
