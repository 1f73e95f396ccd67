"""Lets a member rejoin its cluster after all of its disks were replaced.

A node's Paxos promises and votes are stored on its drives. A node that has lost them all therefore joins as a new
member, and the old member is replaced like any dead node. However, empty drives may merely be unmounted, and --seed and
a token may stay on a command line indefinitely. So only a token that the previous start has not seen counts as the
operator's decision to rejoin.
"""

import hashlib

import msgspec

from cluster.base.errors import ConfigError
from cluster.base.ids import NodeId
from cluster.base.presence import exists
from cluster.drive_lifecycle.recorded_paths import list_locations
from cluster.node.join.tokens import TokenError, decode_token
from cluster.node.preparation import are_drives_unused
from cluster.state.config import Config, expand_drives
from cluster.state.directory import LAST_TOKEN_FILE, NodeRecord, StateDirectory
from cluster.state.mirror import read_mirrored, write_mirrored


class NodeRejoins(msgspec.Struct, frozen=True):
    """Event: all drives of a member are empty, and it joins its cluster as a new node."""

    former: NodeId | None  # None if the state directory was restored from a backup
    advice: str


def prepare_rejoin(
    config: Config, state: StateDirectory, token: str, now_ms: int
) -> NodeRejoins | None:
    """Archives a member's identity if all its drives are empty and the token is new. Blocking.

    Startup then continues as for a new node. In every other case this returns None, and remembers the token. If the
    token is unusable, it raises ConfigError and changes nothing.
    """
    seen = state.path / LAST_TOKEN_FILE
    digest = hashlib.sha256(token.encode()).hexdigest().encode()
    if not token or (exists(seen) and read_mirrored(seen) == digest):
        return None
    record = state.read_record()
    rejoins = None
    was_member = record is not None or (state.has_key and not state.is_joining)
    if was_member and are_drives_unused(list_locations(state, expand_drives(config.drives))):
        if not config.peer_listen:
            return None  # startup will fail, and the token stays unseen
        _check_token(token, record, state, now_ms)
        former = record.node if record is not None else None
        name = former or "NODE"
        advice = (
            f"when this node is ready, `storectl node retire {name}` rebuilds the lost data; "
            f"then run `storectl node remove {name}`"
        )
        rejoins = NodeRejoins(former, advice)
        state.archive_former_store()
    write_mirrored(seen, digest)
    return rejoins


def _check_token(text: str, record: NodeRecord | None, state: StateDirectory, now_ms: int) -> None:
    """Validates the token as far as possible without a seed, before the identity is archived. Raises ConfigError."""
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
        f"disks were replaced, the node rejoins with a new token from `storectl node token` on another member; "
        f"{problem}"
    )
