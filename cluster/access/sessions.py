"""Keeps the two kinds of records by which a single session can be ended: admin tokens and sign-outs (ADR 40)."""

from collections.abc import Callable, Sequence
from contextlib import suppress

import attrs

from cluster.access.editor import RecordEditor
from cluster.access.records import SIGN_OUTS, TOKENS, AdminToken, SignOut
from cluster.access.registers import list_names, list_records
from cluster.access.session_tokens import first_session_id
from cluster.base.clock_trust import ClockVerdict
from cluster.base.errors import ExistsError, NotFoundError, UnavailableError

_KEPT_MS = 24 * 3600 * 1000  # how long a sign-out outlasts its session, for nodes with late clocks
_MAX_PURGED = 4  # for each sign-out, which is enough to keep up


@attrs.frozen
class Sessions:
    """The records of sessions. The methods raise the errors of RecordEditor."""

    _editor: RecordEditor
    _clock_verdict: Callable[[], ClockVerdict]

    async def add_token(self, token: AdminToken) -> None:
        """Stores the record that makes an admin token valid."""
        await self._editor.create(token, f"token {token.token_id} exists")

    async def tokens(self) -> Sequence[AdminToken]:
        """Lists the admin tokens by their expiry, including those that have expired or whose origin has changed."""
        return await list_records(self._editor.registers, TOKENS, AdminToken)

    async def remove_token(self, token_id: str) -> None:
        """Revokes an admin token, and the sessions that were derived from it. Raises NotFoundError("token")."""
        await self._editor.remove(TOKENS + token_id.encode(), AdminToken)

    async def sign_out(self, session_id: str) -> None:
        """Ends a sign-in on all nodes, and removes some sign-outs whose sessions have expired."""
        with suppress(ExistsError):
            await self._editor.create(SignOut(session_id), "the session has ended already")
        wall_ms = self._editor.runtime.wall_ms()
        now_ms = self._clock_verdict().earliest_ms(wall_ms)
        if now_ms is None:
            return
        # The ids of sessions sort by their expiry, so all sign-outs below this name are no longer needed.
        expired = first_session_id(max(0, now_ms - _KEPT_MS))
        with suppress(UnavailableError, NotFoundError):
            names = await list_names(
                self._editor.registers, SIGN_OUTS, below=SIGN_OUTS + expired.encode()
            )
            for name in names[:_MAX_PURGED]:
                await self._editor.remove(name, SignOut, notify=False)
