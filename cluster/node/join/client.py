"""The join client: asks the seeds of a cluster to admit this node, until one does."""

from collections import defaultdict
from collections.abc import Mapping, Sequence

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.runtime import Runtime
from cluster.base.timeouts import move_on_after_waiting
from cluster.node.join.admission import JoinOptions
from cluster.node.join.messages import (
    JoinAccepted,
    JoinError,
    JoinPending,
    JoinRefused,
    JoinRequest,
    decode_reply,
    encode_join_message,
)
from cluster.node.join.tokens import TokenError, decode_token
from cluster.transport.base import PeerDownError, StreamBrokenError
from cluster.transport.dialling import split_address
from cluster.transport.join_channel import JOINING_SECONDS, MAX_REPLY_BYTES, open_join_channel
from cluster.transport.tls.identity import IdentityError, ValidityError

AGAIN_SECONDS = 1.0
_SEED_ADVICE = (
    "A seed is the peer address of a running node, and not its S3 address. A node that runs without a peer port "
    "must be restarted with --peer-listen HOST:PORT"
)


class JoiningWaits(msgspec.Struct, frozen=True):
    """Event: the node has not been admitted yet, and keeps retrying."""

    reason: str


async def request_join(join: JoinOptions, request: JoinRequest, runtime: Runtime) -> JoinAccepted:
    """Retries until the node is admitted, even while no seed answers. Raises ConfigError if the operator must act."""
    if not join.token:
        raise ConfigError(
            "there is no join token: `storectl node token` prints one on a node of the cluster; "
            "save it in a file, and pass that to --token-file. Or give all nodes the same --secret-file"
        )
    try:
        decode_token(join.token)
    except TokenError as error:
        raise ConfigError(str(error)) from error
    logged = ""
    while True:
        reasons = []
        advice = ""
        for seed in join.seeds:
            try:
                reply = await _ask(seed, join.token, request, runtime)
            except (PeerDownError, StreamBrokenError, ValidityError) as error:
                reasons.append(f"seed {seed}: {error}")
                if isinstance(error, PeerDownError):
                    advice = _SEED_ADVICE
                continue
            except (IdentityError, JoinError) as error:
                raise ConfigError(f"seed {seed}: {error}") from error
            if isinstance(reply, JoinAccepted):
                return reply
            if isinstance(reply, JoinRefused):
                raise ConfigError(f"seed {seed} refuses this node: {reply.reason}")
            # The request is pending at this seed, so the other seeds are not asked.
            reasons = [reply.reason]
            advice = ""
            break
        reason = "; ".join(reasons)
        if advice:
            reason += f". {advice}"
        if reason != logged:
            logged = reason
            runtime.emit(JoiningWaits(reason))
        await trio.sleep(AGAIN_SECONDS)


async def try_tokens(
    tokens: Mapping[str, str], request: JoinRequest, runtime: Runtime
) -> JoinAccepted | str:
    """Asks each seed once, with the token that it has issued. Returns the first admission, or else the reasons."""
    seeds_by_reason = defaultdict[str, list[str]](list)
    for seed, token in tokens.items():
        try:
            reply = await _ask(seed, token, request, runtime)
        except (PeerDownError, StreamBrokenError, IdentityError, JoinError) as error:
            seeds_by_reason[str(error)].append(seed)
            continue
        if isinstance(reply, JoinAccepted):
            return reply
        seeds_by_reason[reply.reason].append(seed)
    return "; ".join(
        f"seed {' and '.join(seeds)}: {reason}" for reason, seeds in seeds_by_reason.items()
    )


async def _ask(
    seed: str, token: str, request: JoinRequest, runtime: Runtime
) -> JoinAccepted | JoinRefused | JoinPending:
    """Sends the request to one seed, which must prove that it belongs to the CA that the token names.

    Raises PeerDownError, StreamBrokenError, IdentityError and JoinError.
    """
    host, port = split_address(seed)
    now_ms = runtime.wall_ms()
    pin = decode_token(token).authority
    async with move_on_after_waiting(JOINING_SECONDS):
        async with open_join_channel(host, port, pin, now_ms) as (channel, _):
            await channel.send(encode_join_message(replace(request, token=token, now_ms=now_ms)))
            return decode_reply(await channel.receive(MAX_REPLY_BYTES))
    raise PeerDownError("it does not answer")


def check_seeds(seeds: Sequence[str]) -> None:
    """Raises ConfigError if a seed is not an address."""
    for seed in seeds:
        try:
            split_address(seed)
        except PeerDownError as error:
            raise ConfigError(f"--seed {seed}: {error}") from error
