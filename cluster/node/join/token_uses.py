"""Stores which nodes have joined with which token, in one document of the cluster."""

from collections.abc import Callable, Sequence

import msgspec

from cluster.base.errors import PreconditionError, UnavailableError
from cluster.base.ids import NodeId
from cluster.metadata.table import Table
from cluster.node.join.tokens import Token, TokenUse, merge_uses, use_for
from cluster.register.mutations import HeadIs

_DOCUMENT = b"join-tokens"
_TRIES = 8
_USES = msgspec.msgpack.Decoder(tuple[TokenUse, ...])


async def use_token(table: Table, token: Token, node: NodeId, now_ms: int) -> None:
    """Notes that the node uses this token; it may do so again. Raises TokenError, UnavailableError."""
    await _change(table, lambda uses: use_for(token, node, uses, now_ms))


async def add_uses(table: Table, more: Sequence[TokenUse]) -> None:
    """Adds the nodes that joined before the cluster was formed. Raises UnavailableError."""
    await _change(table, lambda uses: merge_uses(uses, more))


async def _change(
    table: Table, change: Callable[[tuple[TokenUse, ...]], tuple[TokenUse, ...]]
) -> None:
    for _ in range(_TRIES):
        found = await table.read_document(_DOCUMENT)
        before = _USES.decode(found[0]) if found is not None else ()
        after = change(before)
        if after == before:
            return
        stamp = found[1].stamp if found is not None else None
        try:
            await table.write_document(
                _DOCUMENT, msgspec.msgpack.encode(after), expect=(HeadIs(stamp=stamp),)
            )
        except PreconditionError:
            continue  # another node came in at the same time
        return
    raise UnavailableError("too many nodes join at the same time: try again")
