"""What one node knows about the destinations that it sends to: their kind, and whether they are available."""

from collections import defaultdict
from collections.abc import Callable

import attrs
import trio

from cluster.base.errors import ClusterError, ConfigError
from cluster.base.supervision import Emit
from cluster.base.timeouts import fail_after_waiting
from cluster.feed.model import SubscriberUnavailableError
from cluster.node.coordinator import Coordinator
from ext.remotes.registry import REMOTES, RemoteClients, may_replicate
from ext.replication.bandwidth import Bandwidth
from ext.replication.destinations import Destination, open_destination
from ext.replication.keys import ReplicationRoute
from ext.replication.reports import DestinationAvailable, DestinationUnavailable
from ext.replication.transfer import RemoteBucket
from s3.remote import RemoteError

_TRUSTED_SECONDS = 30.0  # for which a destination is not checked again, unless a request fails
_CHECK_SECONDS = 20.0
_RECENT_SECONDS = 90.0  # longer than the feed waits between two attempts


@attrs.define
class DestinationLink:
    """A destination as of its last check. `problem` says why it was unavailable, and is otherwise empty."""

    bucket: str
    label: str  # REMOTE/BUCKET
    problem: str = ""
    checked_at: float = float("-inf")
    target: RemoteBucket | None = None  # from which `destination` was opened
    destination: Destination | None = None
    checking: trio.Lock = attrs.field(factory=trio.Lock)


class DestinationLinks:
    """Opens destinations. `share` returns the part of each bandwidth limit that falls to this node."""

    def __init__(self, core: Coordinator, share: Callable[[], float], emit: Emit) -> None:
        self._remotes = core.registries.of(REMOTES)
        self._clients = RemoteClients(core)
        self._share = share
        self._emit = emit
        self._limits: defaultdict[str, Bandwidth] = defaultdict(Bandwidth)
        self.by_queue: dict[str, DestinationLink] = {}  # by the name of the queue of writes
        self.aclose = self._clients.aclose

    async def open(self, route: ReplicationRoute, *, is_suspect: bool = False) -> Destination:
        """Returns a destination that was available recently, or just now if it `is_suspect`.

        Raises:
            SubscriberUnavailableError: The remote does not exist or forbids this use, or the bucket cannot be reached
                or has no versioning or another owner.
        """
        link = self.by_queue.setdefault(
            route.queue, DestinationLink(route.bucket.name, route.label)
        )
        asked_at = trio.current_time()
        async with link.checking:
            if link.problem and link.checked_at >= asked_at:  # another task has just found that
                raise SubscriberUnavailableError(link.problem)
            trusted_seconds = 0 if is_suspect or link.problem else _TRUSTED_SECONDS
            is_fresh = link.checked_at >= asked_at - trusted_seconds
            try:
                async with fail_after_waiting(_CHECK_SECONDS):
                    target = await self._find_target(route)
                    if link.destination and is_fresh and _is_same(link.target, target):
                        return link.destination
                    link.destination = await open_destination(target)
                    link.target = target
            except (RemoteError, ClusterError, trio.TooSlowError) as error:
                self._note(link, str(error) or f"no answer within {_CHECK_SECONDS:.0f} seconds")
                raise SubscriberUnavailableError(link.problem) from error
            self._note(link, "")
            return link.destination

    def problem_of(self, queue: str) -> str:
        """Returns why a destination was unavailable, or "" if it was available or has not been tried recently."""
        link = self.by_queue.get(queue)
        if link is None:
            return ""
        is_recent = link.checked_at > trio.current_time() - _RECENT_SECONDS
        return link.problem if is_recent else ""

    async def _find_target(self, route: ReplicationRoute) -> RemoteBucket:
        name = route.replication.remote
        settings = (await self._remotes.find(name)).settings
        if not may_replicate(settings, route.bucket, route.destination):
            raise ConfigError(f"remote {name} no longer allows this destination")
        # A node that no longer delivers the feed may still be finishing a transfer, and then keeps its limit.
        share = self._share()
        if share or not settings.bandwidth:
            self._limits[name].rate = settings.bandwidth * share
        server = await self._clients.find(name)
        owner = route.replication.account_of(route.destination)
        return RemoteBucket(name, server, route.destination, self._limits[name], owner)

    def _note(self, link: DestinationLink, problem: str) -> None:
        names = {"bucket": link.bucket, "destination": link.label}
        if problem and not link.problem:
            self._emit(DestinationUnavailable(**names, reason=problem))
        elif link.problem and not problem:
            self._emit(DestinationAvailable(**names))
        link.problem = problem
        link.checked_at = trio.current_time()


def _is_same(known: RemoteBucket | None, target: RemoteBucket) -> bool:
    return known is not None and known.server is target.server and known.owner == target.owner
