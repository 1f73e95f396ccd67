"""Recognizes a certificate authority (CA) that was restored from an outdated backup (ADR 81). Pure.

A CA that differs from the one in the layout need not be outdated. It may also be that of a rotation that has not pinned
it yet, or of `storectl cluster new-authority`. So a node refuses only a CA that is certainly wrong, and warns of
others.
"""

from cluster.access.rotation import RotationRecord
from cluster.base.ids import NodeId
from cluster.layout.document import Layout
from cluster.state.backup import RESTORE_NEWEST
from cluster.transport.tls.identity import Authority, fingerprint

REPLACE_RESTORED = (
    "Such a node cannot rejoin. If the newer nodes have a quorum without it, replace it: while it is stopped, move the "
    "contents of its drives and of its state directory away, and keep them until its data is rebuilt. Then start it "
    "once with STORECTL_NODE_REPLACE_VOLUMES=mounted, the cluster secret and all seeds, or else let it join with a new "
    "token"
)
# A wrong certificate does not show which of the two nodes is outdated, or that either is.
CERTIFICATE_DOUBT = (
    "this node does not accept the certificate of a peer. That peer may be waiting to join, or one of the two was "
    "restored from before a rotation of the certificate authority. Read the log and the status of the other nodes "
    "before you give up anything"
)


def is_authority_outdated(layout: Layout, me: NodeId, held: Authority, *, has_next: bool) -> bool:
    """Returns whether the layout on a node's drives shows that the node must not start with this CA.

    `has_next` says that the node also has the next CA of a rotation. Its peers then accept only a pinned key.
    """
    is_former = fingerprint(held.certificate) in layout.former_authorities
    is_unusable = has_next and len(layout.members) > 1
    return _differs(layout, me, held) and (is_former or is_unusable)


def describe_doubt(layout: Layout, me: NodeId, held: Authority) -> str:
    """Returns why a node that reaches no quorum may have an outdated CA, or ""."""
    if not _differs(layout, me, held):
        return ""
    return (
        "this node has another certificate authority than when it last served. If it was restored, the backup is "
        f"older than the last rotation, and the other nodes may be running. {RESTORE_NEWEST}. That does not help "
        f"if its drives are older than that rotation, too. {REPLACE_RESTORED}"
    )


def describe_undone_rotation(record: RotationRecord, held: Authority) -> str:
    """Returns a warning if a node serves with a CA from before the last rotation, and otherwise "".

    This covers rotations that the layout has not recorded. It compares wall clocks, so nothing may depend on it.
    """
    expected = {record.authority, record.rotation.old_authority if record.rotation else b""}
    if fingerprint(held.certificate) in expected or held.created_ms >= record.authority_rotated_ms:
        return ""
    return (
        "this node uses a certificate authority that was replaced, because it was restored from a backup that is "
        "older than the last rotation. Replace it again: `storectl cluster rotate authority --backup FILE`"
    )


def _differs(layout: Layout, me: NodeId, held: Authority) -> bool:
    """Returns whether the layout records another CA for this node than the one that it holds."""
    fitting = {b"", fingerprint(held.certificate)}
    return any(entry.node == me and entry.authority not in fitting for entry in layout.nodes)
