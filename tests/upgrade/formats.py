"""Describes the stored and transmitted types, with one line for each fact that other versions rely on.

Run it as a program, because it finds the types through all decoders that exist in the process.
"""

import gc
import importlib
import pkgutil
import struct
import sys
from collections.abc import Iterator

import msgspec
from msgspec import inspect

from cluster.access.registries import EntryKind
from cluster.engine.index.schema import INDEX_SCHEMA
from cluster.engine.index.writes import CHANGE_STATEMENTS

# These formats never leave the running processes of one node.
_LOCAL = (
    "cluster.base.private_socket",
    "cluster.node.gateways",
    "cluster.engine.local.shards.page_cache",
)
_OPTIONAL = (
    "ext.identity.ldap.connection",
    "ext.otel",
    "ext.postgres",
    "ext.grpc",
    "ext.notifications.senders.",
)


def import_server() -> Iterator[str]:
    """Imports the modules that may define formats, and yields their names."""
    for package in "cluster", "s3", "ext":
        for module in pkgutil.walk_packages(
            importlib.import_module(package).__path__, f"{package}."
        ):
            if not module.name.startswith(_OPTIONAL + _LOCAL):
                yield importlib.import_module(module.name).__name__
    yield importlib.import_module("cli.minio.volume_import.record_file").__name__


class Description:
    def __init__(self) -> None:
        self.lines: set[str] = set()
        self._seen: set[type] = set()

    def name(self, kind: inspect.Type) -> list[str]:
        """Returns a name for each alternative of a type, and describes the structs and enums in it."""
        match kind:
            case inspect.Metadata():
                return self.name(kind.type)
            case inspect.UnionType():
                return [name for one in kind.types for name in self.name(one)]
            case inspect.LiteralType():
                return [repr(value) for value in kind.values]
            case inspect.EnumType():
                self.lines |= {f"{kind.cls.__name__} = {one.value!r}" for one in kind.cls}
                return [kind.cls.__name__]
            case inspect.StructType() | inspect.NamedTupleType():
                self._describe_fields(kind)
                return [kind.cls.__name__]
            case inspect.TupleType():
                items = enumerate(kind.item_types)
                size = len(kind.item_types)
                return [f"{n + 1}/{size}: {name}" for n, one in items for name in self.name(one)]
            case inspect.DictType():
                keys, values = self.name(kind.key_type), self.name(kind.value_type)
                return [f"map of {key} to {value}" for key in keys for value in values]
            case inspect.CollectionType():
                return [f"array of {name}" for name in self.name(kind.item_type)]
        return [type(kind).__name__.removesuffix("Type").lower()]

    def _describe_fields(self, kind: inspect.StructType | inspect.NamedTupleType) -> None:
        if kind.cls in self._seen:
            return
        self._seen.add(kind.cls)
        name, is_array = kind.cls.__name__, True
        if isinstance(kind, inspect.StructType):
            is_array = kind.array_like
            form = ("closed " * kind.forbid_unknown_fields) + ("array" if is_array else "map")
            self.lines.add(f"{name} is {form}" + ("" if kind.tag is None else f", tag {kind.tag}"))
        else:
            self.lines.add(f"{name} is tuple")
        for number, field in enumerate(kind.fields):
            place = f"{name}.{number:02}" if is_array else name
            start = f"{place}.{field.encode_name}"
            self.lines.add(f"{start} {_describe_default(field)}")
            self.lines |= {f"{start}: {one}" for one in self.name(field.type)}


def _describe_default(field: inspect.Field) -> str:
    if field.required:
        return "is required"
    if field.default_factory is not msgspec.NODEFAULT:
        return f"defaults to {field.default_factory()!r}"
    if field.default is msgspec.NODEFAULT:
        return "defaults to UNSET"
    if isinstance(field.default, msgspec.Struct):  # its text changes when the struct gets a field
        return f"defaults to {type(field.default).__name__}"
    return f"defaults to {msgspec.to_builtins(field.default)!r}"


def _is_array(value: object) -> bool:
    is_struct = isinstance(value, msgspec.StructMeta) and bool(value.__struct_fields__)
    return is_struct and value.__struct_config__.array_like


def describe_formats() -> list[str]:
    """Returns the sorted lines."""
    description, kinds = Description(), []
    description.lines |= {f"index: {' '.join(one.split())}" for one in INDEX_SCHEMA.split(";")[:-1]}
    description.lines |= {f"journal: {kind} {sql}" for kind, sql in CHANGE_STATEMENTS.items()}
    for module in list(import_server()):
        for name, value in vars(sys.modules[module]).items():
            if isinstance(value, struct.Struct):
                description.lines.add(f"binary: {name} {value.format}")
            elif isinstance(value, EntryKind):
                kinds.append(value.settings)
            elif _is_array(value) and value.__module__ == module:
                kinds.append(value)
    decoders = (msgspec.msgpack.Decoder, msgspec.json.Decoder)
    kinds += [one.type for one in gc.get_objects() if isinstance(one, decoders)]
    for kind in inspect.multi_type_info(kinds):
        description.name(kind)
    return sorted(description.lines)


if __name__ == "__main__":
    print("\n".join(describe_formats()))
