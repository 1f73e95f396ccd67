"""Remembers the cluster secrets with which this node has run, so that a revocation ends them all (ADR 81).

The member that revokes a node knows only its own secret, and the others may be down. Each member therefore notes, for
each of its secrets, how many revocations came before it. Once the layout has more, the member refuses that secret, and
adds it to `Layout.revoked_secrets`, so that all other members refuse it, too.
"""

from collections.abc import Mapping
from contextlib import suppress

import attrs
import msgspec

from cluster.layout.document import Layout
from cluster.state.directory import CLUSTER_SECRETS_FILE, StateDirectory
from cluster.state.mirror import read_mirrored, write_mirrored


@attrs.frozen
class SecretHistory:
    """The secrets of one node.

    Attributes:
        current: The id of the secret with which the node runs, or b"".
        noted: For the id of each secret, the length of Layout.revoked when the node first had it. It is None if the
            node has no history, as after an upgrade or a restore.
    """

    current: bytes
    noted: Mapping[bytes, int] | None

    def with_current(self, layout: Layout) -> SecretHistory:
        """Returns the history that includes the current secret.

        Without a history, the secret counts as newer than the revocations only if the layout lists a revoked secret
        for each of them. Version 1.3 has listed none if the member that ran the command had none.
        """
        noted = dict(self.noted or {})
        revocations = len(layout.revoked)
        is_new = self.noted is not None or len(layout.revoked_secrets) >= revocations
        if self.current:
            noted.setdefault(self.current, revocations if is_new else 0)
        return SecretHistory(self.current, noted)

    def list_revoked(self, layout: Layout) -> tuple[bytes, ...]:
        """Returns `layout.revoked_secrets`, followed by the secrets of this node that it lacks."""
        noted = self.with_current(layout).noted or {}
        ended = [
            secret
            for secret, earlier_revocations in noted.items()
            if earlier_revocations < len(layout.revoked)
        ]
        return tuple(dict.fromkeys((*layout.revoked_secrets, *ended)))

    def is_revoked(self, layout: Layout) -> bool:
        """Returns whether the node has a secret, and must refuse it."""
        return self.current in self.list_revoked(layout)


def read_secret_history(state: StateDirectory, current: bytes) -> SecretHistory:
    """Reads the history of a node that runs with the secret `current`. A damaged one counts as none. Blocking."""
    try:
        stored = read_mirrored(state.path / CLUSTER_SECRETS_FILE)
        by_hex = msgspec.json.decode(stored, type=dict[str, int])
        noted = {bytes.fromhex(secret): before for secret, before in by_hex.items()}
    except OSError, ValueError, msgspec.DecodeError:
        return SecretHistory(current, None)
    return SecretHistory(current, noted)


def write_secret_history(state: StateDirectory, noted: Mapping[bytes, int]) -> None:
    """Stores a history. A full or failing disk does not prevent a start. Blocking."""
    by_hex = {secret.hex(): before for secret, before in noted.items()}
    with suppress(OSError):
        write_mirrored(state.path / CLUSTER_SECRETS_FILE, msgspec.json.encode(by_hex) + b"\n")


def begin_secret_history(state: StateDirectory) -> None:
    """Gives a node that a member has just accepted a history, so that its secret counts as valid. Blocking."""
    if read_secret_history(state, b"").noted is None:
        write_secret_history(state, {})
