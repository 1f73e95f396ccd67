"""Quorum sizes of an erasure set (Flexible Paxos, Howard et al., 2016)."""

import attrs
import msgspec


@attrs.frozen
class Quorum:
    """The quorums of n drives. An accept quorum is a majority; a read quorum meets every accept quorum."""

    n: int = attrs.field(validator=attrs.validators.ge(1))

    @property
    def accept(self) -> int:
        """Qw: the number of accepts that makes a value chosen."""
        return self.n // 2 + 1

    @property
    def read(self) -> int:
        """Qr: the number of promises or answers that meets every accept quorum: Qr + Qw = n + 1."""
        return self.n - self.accept + 1


class Group(msgspec.Struct, frozen=True):
    """A condition on answers: at least `needed` of the members must answer."""

    members: int  # bitmap over the drives that are asked
    needed: int

    def is_met(self, answered: int) -> bool:
        """Whether enough members are in the bitmap `answered`."""
        return (answered & self.members).bit_count() >= self.needed

    def is_lost(self, refused: int) -> bool:
        """Whether too few members could still answer without those in the bitmap `refused`."""
        return (self.members & ~refused).bit_count() < self.needed


class Electorate(msgspec.Struct, frozen=True):
    """Says which drives vote on a register, and how many of them make a quorum."""

    read: Group  # promises and answers that meet every accept quorum
    accept: tuple[Group, ...]  # a value is chosen when all of the groups have accepted it

    def have_accepted(self, accepted: int) -> bool:
        """Whether a value that these drives accepted is chosen."""
        for group in self.accept:  # noqa: SIM110 - each write asks for each answer
            if not group.is_met(accepted):
                return False
        return True

    def cannot_accept(self, refused: int) -> bool:
        """Whether no value can be chosen without these drives."""
        return any(group.is_lost(refused) for group in self.accept)


def all_vote(n: int) -> Electorate:
    """The electorate in which each of n drives votes."""
    everyone, quorum = (1 << n) - 1, Quorum(n)
    return Electorate(Group(everyone, quorum.read), (Group(everyone, quorum.accept),))


def durable_shards(k: int, n: int) -> int:
    """D: how many shards must be durable before a record may name them: k + 1, or k where m is 0."""
    return min(k + 1, n)


def fewest_shards(k: int, n: int) -> int:
    """The fewest drives of a set on which any body is durable, also a body with fewer than k data shards."""
    return min(durable_shards(k, n), Quorum(n).accept)


def adaptive_data_shards(k: int, m: int, live: int, lost: int = 0) -> int | None:
    """The number k' of data shards for a PUT when only `live` drives can take shards; None: refuse the PUT (503).

    With fewer than k+1 live drives the object is coded with k' = live - 1 of the same n. So k'+1 shards are durable,
    and one more loss is survived (the adaptive rule). `lost`: positions that a forced recovery has given up.
    """
    n = k + m
    if live >= durable_shards(k, n):
        return k
    if m > 0 and live >= max(2, min(Quorum(n).accept, n - lost)):
        return live - 1
    return None


def data_shards(k: int, m: int, *, live: int, full: int, lost: int = 0) -> int | None:
    """The number of data shards for a PUT when `live` drives take shards and `full` others are out of space.

    A drive that is away gets its shard when it returns, but a full one may never get it. So each full drive costs one
    data shard, and the other drives hold m parity shards: the body survives the loss of as many drives and machines as
    any other. None: the set cannot store it.
    """
    adaptive = adaptive_data_shards(k, m, live, lost)
    return None if adaptive is None or full >= k else min(adaptive, k - full)


def needed_shards(body_k: int, k: int, n: int, lost: int = 0) -> int:
    """How many shards of a body with `body_k` data shards must be durable in a set whose code has k of n."""
    return max(durable_shards(body_k, n), min(fewest_shards(k, n), n - lost))
