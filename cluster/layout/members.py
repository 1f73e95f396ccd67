"""The nodes and drives that the layout lists, and the messages for nodes that are not members."""

from typing import Literal

import msgspec

from cluster.base.ids import DriveId, NodeId
from cluster.layout.levels import FIRST_LEVEL
from cluster.layout.partitions import DriveRef

# A refused greeting carries only a text, so NOT_A_MEMBER and EXCLUDED are part of the protocol, and must not change.
# The end of the message with which a node refuses a peer that it does not know.
NOT_A_MEMBER = "is not in the layout"
REMOVED = (
    "the node was removed from the cluster (`storectl node remove` or `revoke`). Stop it. It can only join again as "
    "a new node, with empty drives and a new state directory"
)
# The message for a node that a forced recovery has excluded. It must fit into the reply to a greeting.
EXCLUDED = (
    "the node was excluded by a forced recovery (`storectl cluster recover`), and its data is outdated. Stop it. It "
    "can only join again as a new node, with empty drives and a new state directory"
)


class MountDepth(msgspec.Struct, frozen=True, array_like=True):
    """The number of directories by which a drive lies below its mount point, and below the root of its file system."""

    below_mount_point: int
    below_root: int

    def is_deeper_than(self, former: MountDepth) -> bool:
        """Returns whether a directory that had the depth `former` has lost a mount."""
        return (
            self.below_mount_point > former.below_mount_point or self.below_root > former.below_root
        )


WITHOUT_SECRET = ("", MountDepth(0, 0))  # among the mounts of a node that has no cluster secret


class NodeEntry(msgspec.Struct, frozen=True, array_like=True):
    """A member of the cluster."""

    node: NodeId
    address: str
    fingerprint: bytes = b""  # SHA-256 of the certificate's public key; empty: no certificate yet
    state: Literal["active", "draining"] = "active"
    machine: str = ""  # the failure domain; empty if the node is its own
    name: str = ""  # the setting node.name; it need not be unique (see cluster.layout.names)
    authority: bytes = b""  # SHA-256 of the CA certificate that signed the key
    version: str = ""  # of the storectl that the node last ran
    supported_level: int = FIRST_LEVEL  # the highest feature level of that version
    zone: str = ""  # the failure domain above the machine, such as a rack
    in_maintenance: bool = False  # its drives are not rebuilt, however long it is away
    successor: NodeId | None = None  # the node that has joined in its place (ADR 112)
    mounts: tuple[tuple[str, MountDepth], ...] = ()  # by path; see WITHOUT_SECRET

    @property
    def mount_depths(self) -> dict[str, MountDepth]:
        """The depths by which the node's lost volumes are replaced. There are none without a cluster secret."""
        return {} if WITHOUT_SECRET in self.mounts else dict(self.mounts)

    def pinned_key(self, authority: bytes) -> bytes:
        """Returns the fingerprint of the only key accepted for the node under this CA, or b"" if any key is.

        Pinning keeps out former members, which know the CA's private key. They do not know the key of a new CA, so no
        pin is needed there.
        """
        return self.fingerprint if authority == self.authority else b""


class DriveEntry(msgspec.Struct, frozen=True, array_like=True):
    """A drive over which partitions are placed, or from which they are taken."""

    drive: DriveId
    node: NodeId
    capacity: int  # bytes
    # A "retiring" drive is emptied, and then removed from its node. A "failed" one has been out of service for so long
    # that it is rebuilt on the others, and becomes active again if it returns.
    state: Literal["active", "retiring", "failed"] = "active"
    # Equal for drives whose indexes are on one other disk, or are about to move there; otherwise 0.
    index_disk: int = 0

    @property
    def ref(self) -> DriveRef:
        """The drive and its node."""
        return DriveRef(self.drive, self.node)
