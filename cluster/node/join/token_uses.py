"""Records which nodes have joined with which token, in one system document."""

from collections.abc import Sequence

import msgspec

from cluster.metadata.document import Document
from cluster.metadata.table import Table
from cluster.node.join.tokens import Token, TokenUse, merge_uses, use_for

_USES = msgspec.msgpack.Decoder(tuple[TokenUse, ...])


async def use_token(table: Table, token: Token, key: bytes, now_ms: int) -> None:
    """Records that the node with this key has used the token. Idempotent. Raises TokenError or UnavailableError."""
    await _document(table).update(lambda uses: use_for(token, key, uses, now_ms))


async def add_uses(table: Table, more: Sequence[TokenUse]) -> None:
    """Adds the nodes that joined before the cluster was formed. Raises UnavailableError."""
    await _document(table).update(lambda uses: merge_uses(uses, more))


def _document(table: Table) -> Document[tuple[TokenUse, ...]]:
    return Document(table, b"join-tokens", _USES, ())
