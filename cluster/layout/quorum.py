"""Quorum sizes of an erasure set (Flexible Paxos, Howard et al., 2016)."""

import attrs
import msgspec


@attrs.frozen
class Quorum:
    """The quorum sizes for n drives. An accept quorum is a majority, and every read quorum intersects it."""

    n: int = attrs.field(validator=attrs.validators.ge(1))

    @property
    def accept(self) -> int:
        """Qw: the number of accepts that makes a value chosen."""
        return self.n // 2 + 1

    @property
    def read(self) -> int:
        """Qr: the number of promises or read replies that intersects every accept quorum, so that Qr + Qw = n + 1."""
        return self.n - self.accept + 1


class Group(msgspec.Struct, frozen=True):
    """A quorum condition: at least `needed` of the members must reply."""

    members: int  # bitmap over the drives that are asked
    needed: int

    def is_met(self, answered: int) -> bool:
        """Returns whether enough members are in the bitmap `answered`."""
        return (answered & self.members).bit_count() >= self.needed

    def is_lost(self, refused: int) -> bool:
        """Returns whether the condition can no longer be met without the drives in the bitmap `refused`."""
        return (self.members & ~refused).bit_count() < self.needed


class Electorate(msgspec.Struct, frozen=True):
    """The drives that vote on a register, and the quorums that they form."""

    read: Group  # the quorum for promises and reads; it intersects every accept quorum
    accept: tuple[Group, ...]  # a value is chosen when all of the groups have accepted it

    def have_accepted(self, accepted: int) -> bool:
        """Returns whether a value is chosen once the drives in this bitmap have accepted it."""
        for group in self.accept:  # noqa: SIM110 - runs for every reply of every write
            if not group.is_met(accepted):
                return False
        return True

    def cannot_accept(self, refused: int) -> bool:
        """Returns whether no value can be chosen without the drives in this bitmap."""
        return any(group.is_lost(refused) for group in self.accept)


def all_vote(n: int) -> Electorate:
    """Returns the electorate in which all n drives vote."""
    everyone = (1 << n) - 1  # the bitmap of the positions from 0 to n - 1
    quorum = Quorum(n)
    return Electorate(Group(everyone, quorum.read), (Group(everyone, quorum.accept),))


def durable_shards(k: int, n: int) -> int:
    """Returns D, the number of shards that must be durable before a record may refer to them (I4).

    D is k + 1, or k for a code without parity.
    """
    return min(k + 1, n)


def fewest_shards(k: int, n: int) -> int:
    """Returns the minimum number of durable shards for any body, even one with fewer than k data shards."""
    return min(durable_shards(k, n), Quorum(n).accept)


def adaptive_data_shards(k: int, m: int, live: int, lost: int = 0) -> int | None:
    """Returns the number of data shards k' for a PUT when only `live` drives can store shards (the adaptive rule).

    With fewer than k + 1 live drives, the body is encoded with k' = live - 1 and the same n. Then k' + 1 shards are
    durable, and the body survives one more loss. `lost` is the number of positions abandoned in a forced recovery.

    Returns:
        k', or None if too few drives are live and the PUT must fail with 503.
    """
    n = k + m
    if live >= durable_shards(k, n):
        return k
    if m > 0 and live >= max(2, min(Quorum(n).accept, n - lost)):
        return live - 1
    return None


def data_shards(k: int, m: int, *, live: int, full: int, lost: int = 0) -> int | None:
    """Returns the number of data shards for a PUT when `live` drives can store shards and `full` others cannot.

    An offline drive receives its shard when it returns, but a full drive may never do so. Each full drive therefore
    costs one data shard, so that the other drives still hold m parity shards, and the body survives as many drive and
    machine losses as any other. The result is None if the partition cannot store the body.
    """
    adaptive = adaptive_data_shards(k, m, live, lost)
    return None if adaptive is None or full >= k else min(adaptive, k - full)


def needed_shards(body_k: int, k: int, n: int, lost: int = 0) -> int:
    """Returns how many shards of a body with `body_k` data shards must be durable if the store has a k-of-n code.

    That is one more than its data shards, and at least `fewest_shards`. After a forced recovery has abandoned `lost`
    positions, the second limit falls to the positions that are left.
    """
    return max(durable_shards(body_k, n), min(fewest_shards(k, n), n - lost))
