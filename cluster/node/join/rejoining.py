"""Lets a member whose disks were all replaced join its cluster again.

The votes and promises of a node are stored on its drives, so a node that has lost them all joins as a new member, and
the old one is replaced like any dead node. Empty drives may also be disks that are not mounted, and --seed and a token
may stay on a command line for ever. Therefore only a token that no earlier start has seen is taken as the operator's
decision.
"""

import hashlib

import msgspec

from cluster.base.errors import ConfigError
from cluster.base.ids import NodeId
from cluster.node.join.tokens import TokenError, decode_token
from cluster.node.preparation import are_drives_unused
from cluster.state.config import Config, expand_drives
from cluster.state.directory import LAST_TOKEN_FILE, NodeRecord, StateDirectory
from cluster.state.secrets import write_private


class NodeRejoins(msgspec.Struct, frozen=True):
    """Event: all drives of a member are empty, and it joins its cluster as a new node."""

    former: NodeId | None  # None: the state directory was restored, and does not know
    advice: str


def prepare_rejoin(
    config: Config, state: StateDirectory, token: str, now_ms: int
) -> NodeRejoins | None:
    """Sets the identity of a member aside if all its drives are empty and the token is new. Blocking.

    The start then goes on as that of a new node. Returns None for every other start, and remembers its token.
    Raises ConfigError if the token cannot let this node rejoin; nothing is changed then.
    """
    seen, digest = state.path / LAST_TOKEN_FILE, hashlib.sha256(token.encode()).hexdigest().encode()
    if not token or (seen.exists() and seen.read_bytes() == digest):
        return None
    record, rejoins = state.read_record(), None
    was_member = record is not None or (state.has_key and not state.is_joining)
    paths = [*expand_drives(config.drives), *(record.added if record is not None else ())]
    if was_member and are_drives_unused(paths):
        if not config.peer_listen:
            return None  # the start is refused, and the token stays new
        _check_token(token, record, state, now_ms)
        former = record.node if record is not None else None
        name = former or "NODE"
        advice = (
            "when this node is ready, `storectl drive replace` fills its drives from the other nodes; "
            f"then run `storectl node remove {name}`"
        )
        rejoins = NodeRejoins(former, advice)
        state.archive_former_store()
    write_private(seen, digest)
    return rejoins


def _check_token(text: str, record: NodeRecord | None, state: StateDirectory, now_ms: int) -> None:
    """Checks what can be checked without the seed, before the identity is given up. Raises ConfigError."""
    try:
        token = decode_token(text)
    except TokenError as error:
        problem = str(error)
    else:
        if record is not None and token.cluster != record.cluster:
            problem = f"this one is for another cluster ({token.cluster.hex()[:8]})"
        elif token.expires_ms <= now_ms:
            problem = "this one has expired"
        else:
            return
    raise ConfigError(
        f"all drives are empty, and the state directory {state.path} belongs to a cluster: mount the drives. If all "
        f"disks were replaced, the node rejoins with a new token from `storectl node token` on another member; {problem}"
    )
