"""Records which nodes have joined with which token, and who has made it, in one system document."""

from collections.abc import Sequence

import msgspec

from cluster.access.session_tokens import open_session
from cluster.base.errors import ConfigError
from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient
from cluster.node.coordinator import Coordinator
from cluster.node.join.tokens import Token, TokenError, TokenUse, merge_uses, use_for

_USES = msgspec.msgpack.Decoder(tuple[TokenUse, ...])
_MAX_MAKER_BYTES = 128 * 1024  # of all tokens together; one usually has 200


async def bind_token(core: Coordinator, token: Token, maker: str) -> None:
    """Ties a new join token to the session that has made it, so that revoking the session revokes the token.

    `maker` is the token of that session. Raises ConfigError or UnavailableError.
    """
    now_ms = _read_trusted_time(core)

    def with_token(uses: tuple[TokenUse, ...]) -> tuple[TokenUse, ...]:
        kept = [use for use in uses if use.expires_ms > now_ms]
        if sum(len(use.maker) for use in kept) > _MAX_MAKER_BYTES:
            raise ConfigError(
                "too many join tokens have not expired yet: use one of them, or run this command on a node's machine"
            )
        return merge_uses(kept, [TokenUse(token.token_id, token.expires_ms, (), maker)])

    await _document(core.registers).update(with_token)


async def check_maker(core: Coordinator, token: Token) -> None:
    """Raises TokenError if the credential that has made a token was revoked, and UnavailableError."""
    for use in await _document(core.registers).read():
        if use.token_id == token.token_id and use.maker:
            session = open_session(use.maker, core.vault.key)
            if session is None or await core.credentials.find(session) is None:
                raise TokenError(
                    "the credential that has made the token was revoked: make another with `storectl node token`"
                )


async def use_token(core: Coordinator, token: Token, key: bytes) -> None:
    """Records that the node with this key has used the token. Idempotent. Raises TokenError or UnavailableError."""
    now_ms = _read_trusted_time(core)
    await _document(core.registers).update(lambda uses: use_for(token, key, uses, now_ms))


async def add_uses(registers: RegisterClient, more: Sequence[TokenUse]) -> None:
    """Adds the nodes that joined before the cluster was formed. Raises UnavailableError."""
    await _document(registers).update(lambda uses: merge_uses(uses, more))


def _read_trusted_time(core: Coordinator) -> int:
    """Returns the wall time up to which expired tokens may be forgotten, or 0 if the clock cannot tell.

    A token that is forgotten too early would regain its uses, and outlive its maker, once the clock is corrected.
    """
    return core.clock_verdict().earliest_ms(core.runtime.wall_ms()) or 0


def _document(registers: RegisterClient) -> Document[tuple[TokenUse, ...]]:
    return Document(registers, b"join-tokens", _USES, ())
