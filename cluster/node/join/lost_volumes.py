"""Lets a node that has the cluster secret start without its state directory, or without all its drives (ADR 112).

It has nothing else with which to authenticate, so it sends a MemberQuery over the join channel. A node that has lost
only some of its drives starts as usual, and cluster.admin.new_volumes replaces them.
"""

from collections.abc import Iterable, Sequence
from functools import partial

import attrs
import msgspec
import trio

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, NodeId
from cluster.base.runtime import Runtime
from cluster.drive_lifecycle.mount_depths import describe_unmounted, measure_depths
from cluster.drive_lifecycle.recorded_paths import list_locations
from cluster.drive_lifecycle.start_plan import Plan, inspect_directories
from cluster.layout.document import Layout
from cluster.layout.encoding import decode_layout
from cluster.layout.levels import check_upgraded
from cluster.layout.members import NodeEntry
from cluster.node.join.address import peer_address
from cluster.node.join.client import AGAIN_SECONDS, JoiningWaits
from cluster.node.join.cluster_secret import ClusterSecret, MemberQuery, MemberReply
from cluster.node.join.member_queries import ask_members
from cluster.node.join.peer_identity import read_authority
from cluster.node.join.secret_history import begin_secret_history
from cluster.node.join.succession import EmptyNode, Permitted, find_predecessor, judge_succession
from cluster.node.preparation import are_drives_unused, write_node_record
from cluster.state.authority_files import write_next_authority
from cluster.state.config import Config, expand_drives
from cluster.state.directory import (
    AUTHORITY_FILE,
    DEFAULT_DRIVE,
    DEFAULT_STATE,
    NodeRecord,
    StateDirectory,
)
from cluster.state.locations import only_directories
from cluster.state.mirror import write_mirrored
from cluster.transport.base import PeerDownError
from cluster.transport.tls.identity import Authority

_NO_MEMBER = "no member answers that has the same cluster secret, and has not revoked it"


class StateFetched(msgspec.Struct, frozen=True):
    """Event: the state directory had no certificate authority, and the node has fetched it from a peer."""

    path: str


class SuccessionRefusedError(ConfigError):
    """An empty node resembles the absent `member` of `cluster`, and must not take its place without an operator."""

    def __init__(self, reason: str, cluster: ClusterId, member: NodeEntry) -> None:
        super().__init__(reason)
        self.cluster = cluster
        self.member = member


@attrs.define
class LostVolumes:
    """The steps of a start that make up for lost volumes. All raise ConfigError if an operator has to act."""

    _config: Config
    _seeds: Sequence[str]
    _secret: ClusterSecret
    _state: StateDirectory
    _runtime: Runtime
    _reported: str = attrs.field(default="", init=False)

    async def fetch_state(self, plan: Plan, layout: Layout) -> None:
        """Waits until a peer has sent the certificate authority, if the state directory lacks it.

        The authority decrypts the copy of the node's key on its drives, and with that key the node gets the master key
        like any member. Its peers still check whether the drives are copies (I30).
        """
        state = self._state
        offload = self._runtime.offload
        peers = [entry.address for entry in layout.nodes if entry.node != plan.node]
        while peers and not await offload(self._has_authority):
            await offload(partial(self._check_state_disk, plan, layout))
            addresses = {*peers, *self._seeds}
            replies = await self._ask_as(plan.cluster, plan.node, addresses, wants_authority=True)
            if granted := [reply for reply in replies if reply.authorities]:
                await offload(partial(self._store_authorities, plan, granted[0]))
                self._runtime.emit(StateFetched(str(state.path)))
                return
            await self.pause(
                f"the state directory {state.path} is lost, and {_NO_MEMBER}. If all nodes have lost theirs, "
                f"run `storectl cluster restore FILE --state {state.path}` on one of them"
            )

    async def give_up_identity(self) -> None:
        """Archives the state directory of a member whose drives were all exchanged, so that it joins as a new node.

        If the settings allow that, it waits for a member that could admit it. Until then, the directory keeps the node
        from forming a new store.
        """
        offload = self._runtime.offload
        peers = self._list_other_seeds()
        while peers:
            record = await offload(self._read_record_without_drives)
            if record is None:
                return
            replies = await self._ask_as(record.cluster, record.node, peers)
            predecessor = await self._choose_predecessor(replies[0]) if replies else None
            if any(not reply.lost_quorum for reply in replies):
                if predecessor is not None:
                    await offload(self._state.archive_former_store)
                return
            if self._config.replace_volumes == "never":
                return
            problem = replies[0].lost_quorum if replies else _NO_MEMBER
            await self.pause(
                f"all drives are empty, and {problem}. If they are not mounted, mount them"
            )

    async def find_predecessor(self, me: NodeId, seeds: Iterable[str]) -> NodeId | None:
        """Returns the member that this empty node replaces, if any.

        Raises:
            PeerDownError: No seed answers.
            SuccessionRefusedError: The node resembles an absent member, whose place it must not take.
        """
        query = MemberQuery(name=self._config.node_name)
        answers = await ask_members(self._secret, query, seeds, self._runtime.rng)
        if not answers:
            raise PeerDownError(_NO_MEMBER)
        replies = _newest_first(answers)
        if not replies or me in decode_layout(replies[0].layout).members:
            return None  # the cluster is being formed, or has admitted this node already
        return await self._choose_predecessor(replies[0])

    async def remember_member(self, refusal: SuccessionRefusedError) -> None:
        """Ties the state directory to the member at this node's address, so that later starts do not count as new.

        Otherwise the nodes would form a second store when a misspelt path has reached the last of them.
        """
        if refusal.member.address == peer_address(self._config):
            record = NodeRecord(
                cluster=refusal.cluster, node=refusal.member.node, drives={}, bootstrapped=False
            )
            await self._runtime.offload(partial(self._state.write_record, record))

    async def pause(self, reason: str) -> None:
        """Reports why the start waits, and sleeps until its next attempt."""
        self.report(reason)
        await trio.sleep(AGAIN_SECONDS)

    def report(self, reason: str) -> None:
        """Logs why the start waits, unless that is unchanged."""
        if reason != self._reported:
            self._reported = reason
            self._runtime.emit(JoiningWaits(reason))

    def _list_other_seeds(self) -> set[str]:
        if not self._config.peer_listen:
            return set()
        return set(self._seeds) - {peer_address(self._config)}

    async def _choose_predecessor(self, reply: MemberReply) -> NodeId | None:
        """Returns the member whose place this node may take, if any. Raises SuccessionRefusedError."""
        config = self._config
        layout = decode_layout(reply.layout)
        check_upgraded(layout.feature_level)  # before the cluster lists this node as a member
        locations = expand_drives(config.drives)
        node = EmptyNode(
            name=config.node_name,
            address=peer_address(config),
            locations=locations,
            depths=await self._runtime.offload(
                partial(measure_depths, only_directories(locations))
            ),
            replace_volumes=config.replace_volumes,
        )
        predecessor = find_predecessor(layout, reply.running, node)
        if predecessor is None:
            return None
        verdict = judge_succession(predecessor, node)
        if isinstance(verdict, Permitted):
            return predecessor.node
        raise SuccessionRefusedError(verdict.reason, layout.cluster, predecessor)

    async def _ask_as(
        self,
        cluster: ClusterId,
        node: NodeId,
        addresses: Iterable[str],
        *,
        wants_authority: bool = False,
    ) -> list[MemberReply]:
        """Asks the members in the name of `node`, and returns their replies, newest layout first.

        Raises ConfigError if the first reply denies that this process is that node.
        """
        query = MemberQuery(self._config.node_name, cluster, node, wants_authority)
        answers = await ask_members(self._secret, query, addresses, self._runtime.rng)
        replies = _newest_first(answers)
        if replies and replies[0].refusal:
            raise ConfigError(replies[0].refusal)
        return replies

    def _check_state_disk(self, plan: Plan, layout: Layout) -> None:
        """Raises ConfigError if the state directory is in a DIR whose disk may only be unmounted. Blocking.

        The keys of the cluster would otherwise be written to the system disk, and stay there below the mount point.
        """
        state = self._state.path
        drive = state.with_name(DEFAULT_DRIVE)
        is_in_volume = state.name == DEFAULT_STATE and drive in expand_drives(self._config.drives)
        if not is_in_volume or self._config.replace_volumes == "empty":
            return
        (inspected,) = inspect_directories([drive])
        recorded = layout.mount_depths_of(plan.node)
        if not inspected.format and describe_unmounted([drive], recorded, measure_depths([drive])):
            raise ConfigError(
                f"{state.parent} holds neither a drive nor the node's keys, and its disk may not be mounted: check the "
                "path, and mount the disk. If it is lost for good, start the node with --state NEW from now on, where "
                "NEW is a directory on a disk without drives. The node then fetches its keys from a peer"
            )

    def _has_authority(self) -> bool:
        authority = read_authority(self._state.path)
        return authority is not None and authority.is_intact

    def _store_authorities(self, plan: Plan, reply: MemberReply) -> None:
        """Writes the node record and the certificate authorities that a peer has sent. Blocking."""
        # With the node's key but without its record, the directory would look like that of an unfinished first start.
        write_node_record(plan, self._state)
        begin_secret_history(self._state)
        current, *following = (Authority(*pair) for pair in reply.authorities)
        for authority in following:
            write_next_authority(self._state.path, authority)
        write_mirrored(self._state.path / AUTHORITY_FILE, current.certificate + current.key)

    def _read_record_without_drives(self) -> NodeRecord | None:
        """Returns the node record if all the drives in it are now empty directories. Blocking."""
        record = self._state.read_record()
        paths = list_locations(self._state, expand_drives(self._config.drives))
        if record is None or not set(record.drives.values()) <= set(only_directories(paths)):
            return None
        return record if are_drives_unused(paths) else None


def _newest_first(answers: Iterable[MemberReply | None]) -> list[MemberReply]:
    """Sorts by the epoch of the layout. Within one epoch, a refusal comes first."""
    replies = [reply for reply in answers if reply is not None]
    return sorted(replies, key=lambda reply: (-reply.epoch, not reply.refusal, -len(reply.running)))
