"""The ledger of the declared values that nodes and operators have applied, and the key of its digests (ADR 123)."""

import hashlib
from collections.abc import Iterable, Mapping
from typing import Annotated

import msgspec

from cluster.access.registries import LEDGER_KIND, EntryKind

MAX_LEDGER_BYTES = 1 << 20
NO_LONGER_DECLARED = b"-"  # in the place of a digest, if the file no longer has the value
UNKNOWN = b"?"  # likewise, if the key of the digest is lost
LEDGER_ENTRY = "file"
_DIGEST_BYTES = 8


class AppliedValue(msgspec.Struct, frozen=True, array_like=True):
    """The digests of what has been declared for one field."""

    digest: bytes
    members: dict[bytes, bytes]  # by the digests of their names, if the value is a set
    earlier: tuple[bytes, ...]
    nodes: tuple[int, ...]  # those whose file has had the value `digest`; none after an operator


# For the OpenAPI document, in which msgspec only annotates bytes as Base64, and says nothing of the keys of a map.
_BASE64 = {"pattern": "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$"}
_Bytes = Annotated[bytes, msgspec.Meta(extra_json_schema=_BASE64)]
_BytesByBytes = Annotated[
    dict[bytes, _Bytes], msgspec.Meta(extra_json_schema={"propertyNames": _BASE64})
]


class ValueDigest(msgspec.Struct, frozen=True):
    """The digests of one declared value, and of its members if it is a set. `path` stands for its subject and field."""

    path: _Bytes
    digest: _Bytes
    members: _BytesByBytes

    def keyed(self, key: bytes) -> ValueDigest:
        """Returns the digests that may be stored. They need a key, because some values are secrets."""
        members = {name: digest_declared(digest, key) for name, digest in self.members.items()}
        return ValueDigest(self.path, digest_declared(self.digest, key), members)


class DeclarationLedger(msgspec.Struct, frozen=True):
    """The applied values of a store, by the digests of their subjects and fields."""

    values: dict[bytes, AppliedValue] = {}

    @property
    def size(self) -> int:
        """Its bytes in the registry."""
        return len(msgspec.msgpack.encode(self))

    def without_digests(self) -> DeclarationLedger:
        """Returns a ledger for a new key, in which each field counts as applied with whatever value it has next."""
        unknown = AppliedValue(UNKNOWN, {}, (), ())
        return DeclarationLedger(dict.fromkeys(self.values, unknown))

    def with_enforced(self, enforced: Iterable[ValueDigest]) -> DeclarationLedger:
        """Returns the ledger after an operator has applied these values.

        New fields may fill only half of it, so that other files leave space for those of `apply.file`.
        """
        has_room = self.size < MAX_LEDGER_BYTES // 2
        values = dict(self.values)
        for value in enforced:
            old = values.get(value.path)
            if has_room if old is None else old.digest != value.digest:
                values[value.path] = succeed(old, value.digest, value.members, ())
        return DeclarationLedger(values)


LEDGERS = EntryKind(LEDGER_KIND, DeclarationLedger)


def succeed(
    old: AppliedValue | None, digest: bytes, members: Mapping[bytes, bytes], nodes: tuple[int, ...]
) -> AppliedValue:
    """Returns the entry of a field whose value has been replaced."""
    earlier = set() if old is None else {*old.earlier, old.digest}
    return AppliedValue(digest, dict(members), tuple(sorted(earlier - {digest})), nodes)


def digest_declared(value: object, key: bytes = b"") -> bytes:
    """Returns the digest of anything that JSON can express."""
    encoded = msgspec.json.encode(value, order="sorted")
    return hashlib.blake2b(encoded, digest_size=_DIGEST_BYTES, key=key).digest()
