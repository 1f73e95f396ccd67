"""Decides which of the processes that have a node's keys is that node (I30).

The process that answers at the node's address is the node. If none answers there, another one may take its place if
its drives have every commit that this node knows of, or if the operator has declared that the original is gone.

To find out who answers at the address, a node gives each connecting process a *challenge*, which is a random number,
and then asks at the address whether that number has arrived there. A process answers with a *claim*, which also lists
the last commits of its drives. The *watermarks* of a node are the last commits that this node has seen of its drives.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping

import msgspec
import trio

from cluster.base.ids import DriveId, NodeId
from cluster.base.meters import CounterMeter
from cluster.base.runtime import Runtime
from cluster.base.wakeups import Wakeup
from cluster.engine.hosted_drive import HostedDrive
from cluster.layout.names import name_of
from cluster.membership.addresses import AddressBook
from cluster.node.core import Core
from cluster.rpc.messages import Watermarks
from cluster.transport.claims import A_COPY, AskNode, Claim, Claimant, CopyError, MakeClaim

WARNING_SECONDS = 600.0  # how long the status shows a copy after its last attempt
_MAX_CHALLENGES = 16_384  # more than all processes of a node can have open with all peers
_MAX_COPIES = 256
_REFUSED = CounterMeter(
    "copies_refused_total",
    "Attempts to connect by a copy of a node, such as one on restored drives or in a cloned machine.",
    "peer",
)


class CopyRefused(msgspec.Struct, frozen=True):
    """Event: a copy of a node, on copied drives or in a cloned machine, has tried to connect and was refused."""

    node: str  # the name of the node that was copied
    origin: str  # where the copy was seen
    reason: str


class NodeTakenOver(msgspec.Struct, frozen=True):
    """Event: outdated drives have taken the place of a node, because it was started with --take-over-from."""

    node: str
    host: str  # from which it has connected


def are_current(claim: Claim, seen: Watermarks) -> bool:
    """Returns whether the claimed drives have made the last commits that a peer has seen of their node."""
    common_drives = claim.drives.keys() & seen.keys()
    if not common_drives:
        return not seen  # any drives will do for a node of which nothing was seen
    for drive in common_drives:
        watermark = seen[drive]
        last_commit = dict(claim.drives[drive]).get(watermark.incarnation)
        if last_commit is None or last_commit < watermark.durable:
            return False
    return True


class CopyGuard:
    """Makes this node's claims, and judges those of its peers. It is the ClaimJudge of the transport."""

    def __init__(
        self,
        me: NodeId,
        addresses: AddressBook,
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        seen: Callable[[NodeId], Watermarks],
        runtime: Runtime,
        *,
        process: int,
    ) -> None:
        """`seen` returns the last watermarks of a peer's drives, and `process` is the random id of this process."""
        self._me = me
        self._addresses = addresses
        self._own = own
        self._seen = seen
        self._runtime = runtime
        self._process = process
        self.takes_over_from = ""  # the address of an original that the operator has declared gone
        self._challenges = OrderedDict[int, None]()  # those that this node has answered
        # Why each process was refused. A running copy commits, too, and may come to look current.
        self._refused = OrderedDict[tuple[NodeId, int, str], str]()
        self._reported = OrderedDict[CopyRefused, float]()  # with the time of the last attempt
        # The callers that are no members, with their hosts. See cluster.node.copies.later_history.
        self.strangers: dict[NodeId, str] = {}
        self.stranger_called = Wakeup()

    # -- this node's claims

    async def claim(self, challenge: int) -> Claim:
        """Answers a challenge that this process or one of its gateways was given."""
        await trio.lowlevel.checkpoint()
        _remember(self._challenges, challenge, None, _MAX_CHALLENGES)
        return self._make_claim(challenge)

    def answer(self, asker: NodeId, challenge: int) -> Claim:
        """Returns this node's claim for a peer that asks at its address whether a challenge has arrived here.

        The claim repeats the challenge only if it has. Otherwise a copy of this node has received it, which is
        reported. A challenge of 0 only asks for the claim.
        """
        if challenge in self._challenges:
            return self._make_claim(challenge)
        if challenge:
            origin = f"node {name_of(self._addresses.layout(), asker)} has reported it"
            self._report(self._me, origin, f"{A_COPY} of this node")
        return self._make_claim(0)

    def note_probe(self, host: str) -> None:
        """Reports a copy that has looked for this node before starting."""
        self._report(self._me, f"it connects from {host}", f"{A_COPY} of this node")

    def _make_claim(self, challenge: int) -> Claim:
        drives: dict[bytes, tuple[tuple[int, int], ...]] = {
            drive_id: drive.incarnations.history
            for drive_id, drive in self._own().items()
            if drive.incarnations is not None
        }
        return Claim(self._process, challenge, drives, self.takes_over_from)

    # -- the claims of peers

    async def admit(
        self, node: NodeId, host: str, challenge: MakeClaim, ask: AskNode
    ) -> Claimant | None:
        """Judges a client that connects from `host` with the keys of `node`.

        `challenge` sends a challenge to the client, and `ask` asks at an address whether it has arrived there. Returns
        None if the client is acceptable, but only wanted the verdict.

        Raises:
            CopyError: It is a copy.
            PeerDownError: It has not answered the challenge.
        """
        seen = self._seen(node)  # taken first, because a ping may overtake the claim
        number = self._runtime.rng.getrandbits(63) | 1  # 0 means no challenge
        claim = await challenge(number)
        address = self._addresses.address_of(node)
        answer = await ask(node, address, number) if address else None
        is_at_address = answer is not None and answer.challenge == number
        if not is_at_address:
            self._check_newcomer(node, host, claim, seen, is_running=answer is not None)
        return None if claim.is_inquiry else Claimant(claim.process, host, is_at_address)

    def note_stranger(self, node: NodeId, host: str) -> None:
        """Records that a node which is no member has connected with a certificate of the cluster's authority."""
        if node not in self.strangers and len(self.strangers) < _MAX_COPIES:
            self.strangers[node] = host
            self.stranger_called.set()

    async def may_dial(self, node: NodeId, address: str, ask: AskNode) -> bool:
        """Returns whether the server at another address may stand for a node that does not answer at its own."""
        seen = self._seen(node)
        claim = await ask(node, address, 0)
        if claim is None:
            return False
        try:
            self._check_newcomer(node, address, claim, seen, is_running=False)
        except CopyError:
            return False
        return True

    def _check_newcomer(
        self, node: NodeId, host: str, claim: Claim, seen: Watermarks, *, is_running: bool
    ) -> None:
        """Raises CopyError unless a process that does not answer at the node's address may take the node's place.

        `is_running` says that another process answers there. That one is then the original, and cannot be displaced.
        """
        address = self._addresses.address_of(node)
        process = (node, claim.process, host)
        reason = self._refused.get(process, "")
        if is_running:
            reason = f"{A_COPY}, and the original is running at {address}"
        elif not reason and not are_current(claim, seen):
            reason = f"{A_COPY} whose drives lack commits of the original at {address}"
        if not reason:
            return
        is_authorized_takeover = not is_running and claim.takes_over_from == address
        if not is_authorized_takeover:
            _remember(self._refused, process, reason, _MAX_COPIES)
            self._report(node, f"it connects from {host}", reason)
            raise CopyError(reason)
        if not claim.is_inquiry:
            self._runtime.emit(NodeTakenOver(name_of(self._addresses.layout(), node), host))

    # -- reporting

    def list_warnings(self) -> list[str]:
        """Returns a warning for each node of which a copy was refused recently."""
        since = trio.current_time() - WARNING_SECONDS
        latest = {copy.node: copy for copy, last in self._reported.items() if last > since}
        return [
            f"a copy of node {copy.node} was refused ({copy.origin}). Stop it, or make it a "
            "separate store with `storectl cluster fork`"
            for copy in latest.values()
        ]

    def _report(self, node: NodeId, origin: str, reason: str) -> None:
        """Counts every attempt, but logs only the first of a series, since a running copy never stops trying."""
        now = trio.current_time()
        event = CopyRefused(name_of(self._addresses.layout(), node), origin, reason)
        _REFUSED.add(1, (event.node,))
        last = self._reported.get(event)
        _remember(self._reported, event, now, _MAX_COPIES)
        if last is None or last <= now - WARNING_SECONDS:
            self._runtime.emit(event)


def make_copy_guard(core: Core) -> CopyGuard:
    """Returns the guard of a storage process."""
    return CopyGuard(
        core.me,
        core.addresses,
        core.own_drives,
        lambda node: core.peers.node(node).watermarks,
        core.runtime,
        process=core.process_id,
    )


def _remember[K, V](recent: OrderedDict[K, V], key: K, value: V, limit: int) -> None:
    """Stores an entry as the newest, and drops the oldest if there are more than `limit`."""
    recent[key] = value
    recent.move_to_end(key)
    if len(recent) > limit:
        recent.popitem(last=False)
