"""Asks the seeds of a new node about their states, and meanwhile tells other nodes that this one is new (ADR 44)."""

from collections.abc import Callable

import trio

from cluster.base.ids import ClusterId
from cluster.base.runtime import Runtime
from cluster.base.timeouts import move_on_after_waiting
from cluster.node.join.bootstrap import NoMembers
from cluster.node.join.client import AGAIN_SECONDS
from cluster.node.join.cluster_secret import ClusterSecret, SeedState
from cluster.node.join.discovery import (
    FormCluster,
    JoinThrough,
    WaitForSeeds,
    decide_first_start,
    digest_seeds,
)
from cluster.node.join.messages import JoinError
from cluster.node.join.server import node_of
from cluster.transport.base import PeerDownError, StreamBrokenError
from cluster.transport.dialling import split_address
from cluster.transport.join_channel import JoinChannel, open_unverified_channel
from cluster.transport.peer_transport import open_peer_transport
from cluster.transport.tls.identity import (
    PeerCredentials,
    PeerName,
    issue_certificate,
    make_authority,
    make_request,
    request_fingerprint,
)

_ANSWER_SECONDS = 5.0  # for one seed


class SeedSurvey:
    """The view that a node without a cluster has of its seeds. `key` is the node's private key, as PEM."""

    def __init__(
        self, seeds: tuple[str, ...], secret: ClusterSecret, key: bytes, runtime: Runtime
    ) -> None:
        self._seeds = seeds
        self._secret = secret
        self._runtime = runtime
        request = make_request(key)
        now_ms = runtime.wall_ms()
        self._state = SeedState(
            stage="new", key=request_fingerprint(request), seeds=digest_seeds(seeds)
        )
        # TLS needs a certificate. Nobody trusts this one, since the secret authenticates the exchange.
        name = PeerName(ClusterId(runtime.rng.randbytes(16)), node_of(self._state.key))
        authority = make_authority(name.cluster, now_ms)
        certificate = issue_certificate(authority, request, name, now_ms)
        self._credentials = PeerCredentials(certificate, key, (authority.certificate,))

    async def wait_for_decision(
        self, listen: str, report: Callable[[str], None]
    ) -> FormCluster | JoinThrough:
        """Listens at the peer port until the node can form or join a cluster. Raises ConfigError.

        `report` is called with the reason for each delay.
        """
        async with (
            open_peer_transport(self._credentials, self._runtime, listen, NoMembers()) as transport,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(transport.serve_joining, self._answer)
            decision = await self._ask_all()
            while isinstance(decision, WaitForSeeds):
                report(decision.reason)
                await trio.sleep(AGAIN_SECONDS)
                decision = await self._ask_all()
            nursery.cancel_scope.cancel()
        return decision

    async def _answer(self, channel: JoinChannel) -> None:
        query = await channel.receive()
        await channel.send(self._secret.make_reply(query, self._state, self._runtime.rng))

    async def _ask_all(self) -> FormCluster | JoinThrough | WaitForSeeds:
        answers: dict[str, SeedState | str] = dict.fromkeys(self._seeds, "it does not answer")

        async def ask(seed: str) -> None:
            query = self._secret.make_query(self._runtime.rng)
            try:
                async with open_unverified_channel(*split_address(seed)) as (channel, _, _):
                    await channel.send(query)
                    answers[seed] = self._secret.read_reply(query, await channel.receive())
            except (PeerDownError, StreamBrokenError, JoinError) as error:
                answers[seed] = str(error).removeprefix(f"{seed} ")

        async with move_on_after_waiting(_ANSWER_SECONDS):
            async with trio.open_nursery() as nursery:
                for seed in answers:
                    nursery.start_soon(ask, seed)
        return decide_first_start(self._state.key, answers)
