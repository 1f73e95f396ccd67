"""A running node: its components, and whether it serves clients. cluster.node.startup creates it."""

import math
from collections.abc import Callable, Sequence
from typing import Literal, Protocol

import trio

from cluster.access.credentials import AccessKeyLookup
from cluster.access.directory import Directory
from cluster.access.key_server import KeyServerError
from cluster.access.keyring import ClusterKeys
from cluster.access.master_key import RetiredKeyError
from cluster.base.errors import (
    ConfigError,
    CorruptRowError,
    LostDocumentError,
    QuorumError,
    SealedError,
    UnavailableError,
)
from cluster.drive_lifecycle.slots import DriveSlots
from cluster.drive_lifecycle.start_plan import Plan
from cluster.drives.drive import Drive
from cluster.layout.document import Layout, describe_partition
from cluster.layout.members import EXCLUDED, NOT_A_MEMBER, REMOVED
from cluster.layout.names import node_names
from cluster.layout.partitions import SYSTEM, DriveRef
from cluster.node.copies.guard import CopyGuard
from cluster.node.copies.refusal import find_refusal
from cluster.node.copies.suspicion import CopySuspicion
from cluster.node.core import Core
from cluster.node.drives import NodeDrives
from cluster.node.join.key_copies import copy_node_key
from cluster.node.join.member import ClusterMember
from cluster.node.join.outdated_authority import CERTIFICATE_DOUBT, describe_doubt
from cluster.node.recent_writes import RecentWrites
from cluster.node.restored_copy import RecoveredFromCopy
from cluster.node.rotation import SecretRotation
from cluster.node.state_disk import StateDisk
from cluster.node.waits import NodeWaits
from cluster.state.secrets import KeyPair
from cluster.topology.tolerance import can_store_body

RETRY_SECONDS = 1.0  # the longest delay between attempts to finish startup
IMPORTING = "importing the data of MinIO"
_SHARES_RETRY_SECONDS = 60.0
_SERVE_READS = "storectl cluster serve-reads"
_LACKS_KEY = (
    "it serves no client, because it cannot get the master key, and its log says why. Until it can, the checks before "
    "a stop count its drives as out of service"
)
_SALVAGE = (
    "the only copy of records that the store needs to start is lost: "
    "stop the node, and save the objects with `storectl salvage`"
)


class UnconfirmedStartError(UnavailableError):
    """The drives that answer can be read, but are too few to show that the store has not gone on without them."""

    def __init__(self, missing: Sequence[DriveRef], layout: Layout) -> None:
        self.drives = ", ".join(ref.drive.hex()[:8] for ref in missing)
        names = node_names(layout.nodes)
        listed = ", ".join(
            f"drive {ref.drive.hex()[:8]} of node {names[ref.node]}" for ref in missing
        )
        super().__init__(
            "there has been no write quorum since this node started, so it cannot tell whether its data is current. "
            f"Bring back {listed}. If the store has never run without the drives that are here, `{_SERVE_READS}` "
            "serves reads meanwhile, and gives up nothing"
        )


class RunningImport(Protocol):
    """What the status shows of an import of MinIO's volumes."""

    @property
    def is_unreadable(self) -> bool:
        """Whether objects need MinIO's files, and too few drives have them."""
        ...

    def list_warnings(self) -> list[str]:
        """Returns what the operator should know about the import now."""
        ...


class Node:
    """A running node. Use `open_node` to create it."""

    def __init__(
        self,
        slots: DriveSlots,
        node_drives: NodeDrives,
        state_disk: StateDisk,
        core: Core,
        keyring: ClusterKeys,
        member: ClusterMember | None,
        copy_guard: CopyGuard,
        suspicion: CopySuspicion,
        emit: Callable[[object], None],
    ) -> None:
        self.slots = slots
        self.node_drives = node_drives
        self.state_disk = state_disk
        self.core = core
        self.keyring = keyring
        self.member = member  # None if the node has no peer port
        self.registers = core.registers
        self.store = core.store
        self.recent_writes = RecentWrites(core)
        self.copy_guard = copy_guard
        self.suspicion = suspicion
        self.waits: NodeWaits | None = None
        self.is_confirmed = False  # a write quorum or the operator vouches for this start's drives
        core.stop_gate.lacks_key = True  # the first attempt to get it can take seconds
        self.readiness_veto = ""  # why an extension wants the node to serve without being ready
        self.restored_copy: RecoveredFromCopy | None = None  # if this start has found a live copy
        self.entry_recorded = trio.Event()  # the layout has this start's address and version
        self.is_registering = False  # see Activation.wait_registered
        self.copy_refusal = ""  # why the peers take this node for a copy, if they do
        self.declarations: dict[str, Literal["pending", "applied", "refused"]] = {}  # by file
        self.import_status = ""  # the step of an import until whose end clients must wait
        self.running_import: RunningImport | None = None  # once clients are served beside it
        self.rotation = SecretRotation(core, keyring, member, self._update_joining)
        self._emit = emit
        self._has_retired_key = False

    @property
    def plan(self) -> Plan:
        """The node's identity, and its list of drives."""
        return self.slots.plan

    @property
    def drives(self) -> Sequence[Drive]:
        """All drives of the node, in the order in which they were formatted."""
        return self.slots.drives

    @property
    def credentials(self) -> AccessKeyLookup:
        """The lookup of access keys."""
        return self.core.credentials

    @property
    def directory(self) -> Directory:
        """Users, access keys and policies."""
        return self.core.directory

    @property
    def layout(self) -> Layout:
        """The current layout."""
        return self.core.layout

    @property
    def is_removed(self) -> bool:
        """Whether `storectl node remove` or `revoke` has ended this node's membership.

        A node that was down during its removal never receives the new layout. It infers the removal when no peer is up
        and a majority refuses it as a non-member. A minority that does so may merely have an outdated layout.
        """
        me = self.plan.node
        layout = self.layout
        if me in layout.revoked or all(entry.node != me for entry in layout.nodes):
            return True
        peers = self.core.peers.known()
        refusals = sum(NOT_A_MEMBER in peer.refusal for peer in peers)
        return 2 * refusals > len(peers) and not any(peer.is_up for peer in peers)

    def is_assigned(self, number: int) -> bool:
        """Returns whether the cluster-wide work item with this number falls to this node, among those that are up."""
        up = sorted(entry.node for entry in self.layout.nodes if self.core.is_up(entry.node))
        return bool(up) and up[number % len(up)] == self.core.me

    async def replace_master_key(self) -> KeyPair | None:
        """Calls ClusterKeys.replace_key and returns its result. Nodes that join from now on get the new key."""
        pair = await self.keyring.replace_key()
        if pair is not None:
            self._update_joining()
        return pair

    def open_joining(self) -> None:
        """Lets new nodes join, if this one has a peer port. They get the master key unless a key server has it."""
        if self.member is not None:
            key = self.core.vault.key
            self.member.open(key, is_wrapped=self.keyring.master_key.is_wrapped(key))

    def _update_joining(self) -> None:
        """Gives the join server the current secrets, if it has been opened."""
        if self.member is not None and self.member.join_server is not None:
            self.open_joining()

    async def keep_key_shares(self) -> None:
        """Keeps a share of the master key that fits the code, and a copy of the node's key, on each drive.

        Runs until cancelled.
        """
        while True:
            drives = self.slots.by_id
            k = self.layout.k
            is_done = await self.keyring.master_key.renew_shares()
            if self.member is not None:
                roots = self.slots.find_open_directories()
                await copy_node_key(self.member.identity, roots, self.core.runtime)
            with trio.move_on_after(math.inf if is_done else _SHARES_RETRY_SECONDS):
                while self.slots.by_id is drives and self.layout.k == k:
                    await self.node_drives.wait_changed()

    def note_declaration(self, name: str, refusal: str) -> None:
        """Records the outcome of an attempt to apply a declaration. `refusal` is empty after a success."""
        self.declarations[name] = "refused" if refusal else "applied"
        warning = (
            f"the declaration in {name} is refused, and is tried again every minute: {refusal}"
        )
        self.core.local_warnings[f"declaration {name}"] = warning if refusal else ""

    def set_waiting(self, error: Exception) -> None:
        """Records why the start cannot finish. Clients get 503 until it does."""
        match error:
            case _ if self.core.excluded.is_set():
                what = "the operator: this node was excluded"
                error = ConfigError(EXCLUDED)
            case _ if self.is_removed:
                what = "the operator: this node was removed"
                error = ConfigError(REMOVED)
            case CorruptRowError() | LostDocumentError():
                what = "drives: too few have intact records of the layout and the keys"
                if len(self.core.registers.members_of(SYSTEM).readers) == 1:
                    what = "the operator: the index is damaged"
                    error = ConfigError(_SALVAGE)
            case QuorumError():
                what = "drives: too few answer to read the layout and the keys"
            case UnconfirmedStartError():
                what = f"drives ({error.drives}), or for `{_SERVE_READS}`"
            case KeyServerError():
                what = "the key server"
            case SealedError():
                what = "the master key"
            case UnavailableError():
                what = "the first node"
            case _:
                what = "the operator"
        self._has_retired_key = isinstance(error, RetiredKeyError)
        self._note_key(is_lacking=isinstance(error, SealedError))
        waits = NodeWaits(what, str(error))
        if waits != self.waits:
            self.waits = waits
            self._emit(waits)

    def end_waiting(self) -> None:
        """Records that the start has finished."""
        self._note_key(is_lacking=False)
        self.waits = None

    async def wait_started(self) -> None:
        """Gives a start that has just been unblocked the time for its next attempts."""
        with trio.move_on_after(3 * RETRY_SECONDS):
            while self.waits is not None:  # noqa: ASYNC110 - rare and brief
                await trio.sleep(RETRY_SECONDS / 20)

    def _note_key(self, *, is_lacking: bool) -> None:
        """Lets the other nodes know whether this one waits for its master key."""
        self.core.stop_gate.lacks_key = is_lacking
        self.core.local_warnings["master key"] = _LACKS_KEY if is_lacking else ""

    def describe_outdated_secrets(self) -> str:
        """Returns what shows that this node was restored from an outdated backup, and the way out, or ""."""
        if self.waits is None:
            return self.rotation.rollback
        if self.member is not None and self.core.describe_lost_quorum():
            doubt = describe_doubt(self.layout, self.core.me, self.member.identity.authority)
            has_wrong_peer = any(peer.has_wrong_certificate for peer in self.core.peers.known())
            return self.core.later_history or doubt or (CERTIFICATE_DOUBT if has_wrong_peer else "")
        return self.waits.reason if self._has_retired_key else ""

    def describe_unchecked_key(self) -> str:
        """Returns a warning if this node has started without the quorum that could show an outdated key, or ""."""
        if self.waits is None or not self.core.describe_lost_quorum():
            return ""
        return (
            "without a quorum, this node cannot tell whether its master key is the current one. If it was restored, "
            "make sure that the backup is not older than the last rotation before you give up other nodes"
        )

    def find_refusal(self) -> NodeWaits | None:
        """Returns why all requests get 503, or None if they are served."""
        if self.copy_refusal:
            return NodeWaits("the operator: this node is a copy", self.copy_refusal)
        return self.waits

    def describe_absence(self) -> str:
        """Returns why this node itself serves nothing, or an empty string if it serves. The text is public."""
        if self.copy_refusal:
            return "the other nodes refuse this node as a copy"
        if self.waits is not None:
            return f"waiting for {self.waits.what}"
        if self.import_status:
            return IMPORTING
        return "this node was removed from the cluster" if self.is_removed else ""

    def describe_write_outage(self) -> str:
        """Returns why too few drives are in service for some writes, or an empty string. The text is public.

        A full store has no outage, because the deletions that free its space must reach it.
        """
        if lost_quorum := self.core.describe_lost_quorum():
            return lost_quorum
        layout = self.layout
        down = self.core.layout_drives.find_down()
        for partition in layout.representatives:
            if not can_store_body(partition, layout.code, down):
                name = describe_partition(layout, partition.id)
                return f"{name}: too few drives are in service to store object data"
        return ""

    def heed_refusals(self) -> None:
        """Stops serving clients for good if a peer has excluded this node, and while the peers take it for a copy."""
        if self.core.excluded.is_set():
            self.set_waiting(ConfigError(EXCLUDED))
        before = self.copy_refusal
        self.copy_refusal = find_refusal(self.core, before)
        if self.copy_refusal and not before:
            self._emit(self.find_refusal())

    async def remember_exclusion(self) -> None:
        """Waits until a peer has excluded this node, and then keeps it from serving after a start without peers."""
        await self.core.excluded.wait()
        await self.slots.give_up()

    async def ready(self) -> tuple[bool, str]:
        """Returns whether the node is ready for requests, and a one-line explanation, which is public."""
        reason = self._describe_unreadiness()
        return not reason, reason or "ready"

    def _describe_unreadiness(self) -> str:
        """Returns why this node should get no new requests, or an empty string."""
        if reason := self.describe_absence() or self.describe_write_outage():
            return reason
        if self.is_registering:
            return "recording its address and drives in the layout"
        if not self.core.gateways.are_ready:
            return "a gateway of this node does not reach a quorum of drives yet"
        if self.core.maintenance.is_on:
            return "in maintenance: requests are served, and new ones should go to other nodes"
        return self.readiness_veto
