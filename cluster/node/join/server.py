"""The join server: validates a new node's request, has it added to the layout, and sends it the cluster's secrets."""

from collections.abc import Awaitable, Callable

import attrs
import msgspec

from cluster.base.clock import MAX_SKEW_MS
from cluster.base.errors import ClusterError, UnavailableError
from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.base.runtime import Runtime
from cluster.layout.document import Layout
from cluster.layout.encoding import encode_layout
from cluster.layout.members import NodeEntry
from cluster.layout.names import name_of
from cluster.node.join.address import check_address
from cluster.node.join.cluster_secret import QUERY_PREFIX, ClusterSecret, SeedState
from cluster.node.join.messages import (
    JoinAccepted,
    JoinError,
    JoinPending,
    JoinRefused,
    JoinReply,
    JoinRequest,
    decode_request,
    encode_join_message,
)
from cluster.node.join.tokens import (
    Token,
    TokenError,
    check_token,
    decode_token,
    encode_token,
    sign_token,
)
from cluster.transport.join_channel import JoinChannel
from cluster.transport.tls.identity import (
    Authority,
    IdentityError,
    PeerName,
    fingerprint,
    issue_certificate,
    request_fingerprint,
)

_TOKEN_SECONDS = 120.0  # the lifetime of a token for a node that has the cluster secret


class NodeJoins(msgspec.Struct, frozen=True):
    """Event: a node became a member, or asks to become one."""

    node: str  # its name
    address: str
    outcome: str


@attrs.frozen(kw_only=True)
class ClusterSecrets:
    """The secrets that every member holds. They suffice to admit other nodes."""

    cluster: ClusterId
    authority: Authority
    master_key: bytes = attrs.field(repr=False)
    is_wrapped: bool = False  # a new node has to get the master key from the key server


class BootstrapNode(msgspec.Struct, frozen=True):
    """A node of the first layout, with its drives."""

    entry: NodeEntry
    drives: tuple[DriveId, ...]


class JoiningNode(msgspec.Struct, frozen=True, kw_only=True):
    """A node whose join request has been validated."""

    entry: NodeEntry  # its future entry in the layout
    drives: tuple[DriveId, ...]
    token: Token
    predecessor: NodeId | None = None


class JoinPendingError(Exception):
    """The cluster cannot admit the node yet. The node retries later."""


Admit = Callable[[JoiningNode], Awaitable[Layout]]


class JoinServer:
    """The server for nodes that have no certificate yet. Pass `handle` to PeerTransport.serve_joining."""

    def __init__(
        self,
        secrets: ClusterSecrets,
        runtime: Runtime,
        admit: Admit,
        token_salt: Callable[[], bytes] = bytes,
        *,
        shared: ClusterSecret | None = None,
        is_revoked: Callable[[], bool] = lambda: False,
        forming: bytes = b"",
        clock_lag_ms: Callable[[], int] = lambda: 0,
    ) -> None:
        """Creates the server.

        `admit` returns a layout that contains the joining node, or raises JoinPendingError, JoinError, TokenError or
        ClusterError. `token_salt` returns the salt of the current layout. A node that has the secret `shared` gets a
        token when it asks, unless that secret `is_revoked`. `forming` is the digest of the seeds while the cluster is
        being formed. Tokens expire `clock_lag_ms` earlier than by the wall clock; see AccessClock.
        """
        self.secrets = secrets
        self.admit = admit
        self._runtime = runtime
        self._token_salt = token_salt
        self._shared = shared
        self._is_revoked = is_revoked
        self._forming = forming
        self._clock_lag_ms = clock_lag_ms

    def make_token(self, *, uses: int, seconds: float) -> str:
        """Creates a token that admits `uses` nodes within `seconds`."""
        token = Token(
            cluster=self.secrets.cluster,
            authority=fingerprint(self.secrets.authority.certificate),
            token_id=self._runtime.rng.randbytes(8),
            uses=uses,
            expires_ms=self._runtime.wall_ms() + int(seconds * 1000),
        )
        return encode_token(sign_token(token, self.secrets.master_key, self._token_salt()))

    def check_token(self, token: Token, salt: bytes) -> None:
        """Raises TokenError unless the token is valid under a layout with this salt."""
        secrets = self.secrets
        now_ms = self._runtime.wall_ms() + self._clock_lag_ms()
        check_token(token, secrets.cluster, secrets.master_key, salt, now_ms)

    async def handle(self, channel: JoinChannel) -> None:
        """Answers one request. Raises StreamBrokenError."""
        await channel.send(await self.reply_to(await channel.receive()))

    async def reply_to(self, message: bytes) -> bytes:
        """Returns the reply to an untrusted request or query."""
        if message.startswith(QUERY_PREFIX):
            return self._answer_query(message)
        try:
            reply = await self._answer(decode_request(message))
        except (JoinPendingError, UnavailableError) as error:
            reply = JoinPending(str(error))
        except (JoinError, TokenError, IdentityError, ClusterError) as error:
            reply = JoinRefused(str(error))
        return encode_join_message(reply)

    def _answer_query(self, query_untrusted: bytes) -> bytes:
        """Tells a node with the cluster secret this seed's state and a token. The reply is empty for anyone else."""
        if self._shared is None or self._is_revoked():
            return b""
        state = SeedState(
            stage="forming" if self._forming else "member",
            seeds=self._forming,
            token=self.make_token(uses=1, seconds=_TOKEN_SECONDS),
        )
        return self._shared.make_reply(query_untrusted, state, self._runtime.rng)

    async def _answer(self, request: JoinRequest) -> JoinReply:
        """Checks a request's clock, token and address, admits the node, and returns its certificate and the secrets.

        Raises the errors that `reply_to` turns into replies.
        """
        secrets = self.secrets
        now_ms = self._runtime.wall_ms()
        token = decode_token(request.token)
        ahead_ms = request.now_ms - now_ms
        # Check the clocks first, because a wrong clock can make a valid token look expired.
        if abs(ahead_ms) > MAX_SKEW_MS:
            raise JoinPendingError(
                f"the new node's clock is {abs(ahead_ms) / 1000:.0f} s {'ahead of' if ahead_ms > 0 else 'behind'} the "
                "seed's: set both by NTP; the node joins when they agree"
            )
        self.check_token(token, self._token_salt())
        key = request_fingerprint(request.signing_request)
        await check_address(request.address, key)
        node = node_of(key)
        entry = NodeEntry(
            node=node,
            address=request.address,
            fingerprint=key,
            machine=request.machine,
            name=request.name,
            authority=fingerprint(secrets.authority.certificate),
            version=request.version,
            supported_level=request.supported_level,
            zone=request.zone,
        )
        drives = tuple(DriveId(drive) for drive in request.drives)
        layout = await self.admit(
            JoiningNode(entry=entry, drives=drives, token=token, predecessor=request.predecessor)
        )
        self._runtime.emit(NodeJoins(name_of(layout, node), request.address, "is a member"))
        name = PeerName(secrets.cluster, node)
        return JoinAccepted(
            node=node,
            layout=encode_layout(layout),
            master_key=b"" if secrets.is_wrapped else secrets.master_key,
            certificate=issue_certificate(secrets.authority, request.signing_request, name, now_ms),
            authority=secrets.authority.certificate,
            authority_key=secrets.authority.key,
        )


def node_of(key_fingerprint: bytes) -> NodeId:
    """Derives a node's id from its key, so that a repeated request gets the same id."""
    return NodeId(int.from_bytes(key_fingerprint[:4], "big") or 1)
