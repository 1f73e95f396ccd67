"""Parses and formats YAML without its guesses about types, and within limits that also cover aliases."""

import json
from typing import Any

import msgspec
import yaml

from cli.output.text import escaped
from cluster.state.input_files import TYPOGRAPHIC_QUOTES, describe_character, trim

MAX_NESTING = 32
_MAX_EXPANDED_BYTES = 16 << 20
_BYTES_PER_VALUE = 32  # in addition to its text, so that there can be half a million values
_TAG = "tag:yaml.org,2002:"
_MERGE = f"{_TAG}merge"
_UNQUOTED = "!unquoted"


class Unquoted(str):
    """A scalar without quotes, as it is spelt. Its field decides whether it is a text, a number, a boolean or null.

    YAML 1.1 would make 8 of the prefix `010`, false of `no`, and a date of a policy's `Version: 2012-10-17`.
    """

    __slots__ = ()


def parse_yaml(data: bytes) -> Any:
    """Returns a document as dictionaries, lists, `str` and `Unquoted`, or None if it is empty. Raises YAMLError."""
    return yaml.load(data, _Loader)  # noqa: S506 - it is a SafeLoader


def format_yaml(content: object) -> str:
    """Formats a declaration, or a part of one, with its fields in their order."""
    # This leaves no tuples and no shared objects. msgspec's JSON would refuse a policy with half a surrogate pair.
    plain = json.loads(json.dumps(msgspec.to_builtins(content)))
    text = yaml.dump(plain, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=120)
    # What is not printable stands in double quotes, where YAML has the escapes of Python.
    return "\n".join(map(escaped, text.split("\n")))


class _Loader(yaml.SafeLoader):
    """Checks each node while it is composed, which is before any alias or merge key is expanded."""

    def __init__(self, data: bytes) -> None:
        super().__init__(data)
        self._depth = 0
        self._expanded_bytes = 0
        self._sizes: dict[yaml.Node, int] = {}  # of the complete nodes that have an anchor

    def compose_node(self, parent: Any, index: Any) -> Any:
        event = self.peek_event()  # type: ignore[no-untyped-call]
        if self._depth > MAX_NESTING:
            raise _refusal(f"it is nested more than {MAX_NESTING} levels deep", event)
        before = self._expanded_bytes
        self._depth += 1
        node: Any = super().compose_node(parent, index)
        self._depth -= 1
        if isinstance(event, yaml.AliasEvent):
            if node not in self._sizes:
                raise _refusal(f"the alias *{event.anchor} is inside its own anchor", event)
            self._expanded_bytes += self._sizes[node]
        else:
            _check_node(node)
            self._expanded_bytes += _BYTES_PER_VALUE + len(node.value)
            if event.anchor:
                self._sizes[node] = self._expanded_bytes - before
        if self._expanded_bytes > _MAX_EXPANDED_BYTES:
            problem = "it has too many values, with those that its aliases stand for: split it into several files"
            raise _refusal(problem, event)
        return node

    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        if kind is yaml.ScalarNode and implicit[0]:
            return _MERGE if value == "<<" else _UNQUOTED
        return super().resolve(kind, value, implicit)


def _check_node(node: yaml.Node) -> None:
    if isinstance(node, yaml.MappingNode):
        seen = set()
        for key, _ in node.value:
            if isinstance(key, yaml.ScalarNode) and key.tag != _MERGE:
                if key.value in seen:
                    raise _refusal(f"{key.value} is declared twice", key)
                seen.add(key.value)
    elif node.tag == _UNQUOTED and (slip := _find_slip(node.value)):
        raise _refusal(f'{node.value!a} {slip}: correct that, or put it in "" if it is meant', node)


def _find_slip(text: str) -> str:
    """Returns what a word processor or a web page has probably done to a text without quotes, or ""."""
    if TYPOGRAPHIC_QUOTES.fullmatch(text):
        return "has typographic quotes"
    for character in text[:1] + text[-1:]:
        if not trim(character):
            return f"begins or ends with {describe_character(character)}"
    return ""


def _refusal(problem: str, where: Any) -> yaml.MarkedYAMLError:
    return yaml.MarkedYAMLError(problem=problem, problem_mark=where.start_mark)


def _construct_unquoted(loader: _Loader, node: Any) -> Unquoted:
    return Unquoted(loader.construct_scalar(node))


def _construct_text(loader: _Loader, node: Any) -> str:
    """Joins the two escapes with which JSON writes a character such as an emoji, as YAML 1.2 does.

    Only quotes make an empty text. A block without content, such as a bare `>-`, is a missing value.
    """
    text = loader.construct_scalar(node)
    if node.style not in {'"', "'"} and not text.strip():
        return Unquoted()
    units = text.encode("utf-16-le", "surrogatepass")
    return units.decode("utf-16-le", "surrogatepass")


def _refuse_tag(_loader: _Loader, node: Any) -> None:
    raise _refusal(f"the tag {node.tag} is not supported", node)


_Loader.add_constructor(f"{_TAG}str", _construct_text)
_Loader.add_constructor(_UNQUOTED, _construct_unquoted)
for _kind in ("bool", "float", "int", "merge", "null", "timestamp"):
    _Loader.add_constructor(f"{_TAG}{_kind}", _construct_unquoted)
for _kind in ("binary", "omap", "pairs", "set"):
    _Loader.add_constructor(f"{_TAG}{_kind}", _refuse_tag)


class _Dumper(yaml.SafeDumper):
    """Quotes every text that the loader would otherwise refuse or change."""


def _represent_text(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    needs_quotes = _find_slip(text) or not text.replace("\n", "").isprintable()
    return dumper.represent_scalar(f"{_TAG}str", text, '"' if needs_quotes else None)


_Dumper.add_representer(str, _represent_text)
