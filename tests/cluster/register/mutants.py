"""Each mutant of the protocol lacks one safeguard, to show that the checkers detect its absence."""

from cluster.base.clock import Ballot, floor_at
from cluster.layout.quorum import Electorate, Group, all_vote
from cluster.register.acceptor import Acceptor
from cluster.register.proposer import Proposer

# The themes that a history needs to expose each mutant. The seed chooses the others.
MUTANTS = {
    "no-confirm": (),
    "no-ring": (),
    "no-bury": (),
    "refuse-before-unknown": (),
    "small-quorum": (),
    "shared-proposer": (),
    "propose-unstaged": (),
    "collect-at-accept": (),
    "collect-what-was-accepted": (),
    "no-ceiling": (),
    "no-age-rule": ("orphans",),
    "orphans-by-age": ("orphans",),
    "orphans-of-open-uploads": ("orphans", "uploads"),
    "purge-what-some-lack": ("purge",),
    "purge-floor-is-tombstone": ("purge",),
    "purge-floor-in-mid-millisecond": ("purge",),
    "install-by-content": ("purge", "pull"),
    "votes-at-once": ("replace",),
    "sync-from-one-too-few": ("replace",),
    "sync-without-ceilings": ("replace", "ghost"),
    "sync-what-is-chosen": ("replace",),
    "sync-before-adoption": ("replace", "ghost"),
    "activate-before-adoption": ("replace", "ghost"),
    "corrupt-is-absent": ("corrupt",),
    "ceiling-of-promises-alone": ("corrupt",),
    "witness-must-be-live": ("list",),
    "listing-skips-corrupt": ("list", "corrupt"),
}


def electorate_of(n, voters, mutant):
    """Returns the quorums for this bitmap of voters."""
    whole = all_vote(n)
    accept, read = whole.accept[0].needed, whole.read.needed
    if mutant == "small-quorum" and n > 2:
        accept -= 1
    return Electorate(Group(voters, read), (Group(voters, accept),))


class Ringless(Proposer):
    """A proposer without the op ring, which may apply an operation twice."""

    def _extend_ring(self, old, new):
        return ()

    def _may_have_left_ring(self, state):
        return False


class Hasty(Proposer):
    """A proposer that reports a refusal although an earlier attempt may still take effect."""

    def _decide(self):
        sent, self.first_accept = self.first_accept, None
        try:
            return super()._decide()
        finally:
            self.first_accept = self.first_accept or sent


class Forgetful(Proposer):
    """A proposer that checks a precondition although its operation may have left the op ring."""

    def _may_have_left_ring(self, state):
        return not self.operation.expect and super()._may_have_left_ring(state)


def proposer_of(mutant):
    return {
        "no-ring": Ringless, "no-bury": Hasty, "refuse-before-unknown": Forgetful,
    }.get(mutant, Proposer)  # fmt: skip


class Weakened(Acceptor):
    """An acceptor without one of its rules."""

    mutant = None

    def is_expired(self, state, ballot):
        return self.mutant != "no-age-rule" and super().is_expired(state, ballot)

    def accept(self, message, held, bodies_held):
        before = self.control.ceiling_ms
        decision = super().accept(message, held, bodies_held)
        if self.mutant == "ceiling-of-promises-alone":
            self.control.ceiling_ms = before
        return decision

    def purge(self, named, held):
        before = self.control.gc_floor
        gone = super().purge(named, held)
        if gone and self.mutant == "purge-floor-is-tombstone":
            self.control.gc_floor = max(before, named.ballot)
        if gone and self.mutant == "purge-floor-in-mid-millisecond":
            whole = floor_at(named.ballot.hlc + self.limits.op_ttl_ms)
            self.control.gc_floor = max(before, Ballot(whole.hlc, 0, 0))
        return gone
