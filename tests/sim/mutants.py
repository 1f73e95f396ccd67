"""The store without a safeguard, which the checkers must notice."""

import inspect
import textwrap
from contextlib import contextmanager

from cluster.drives.rows.register_rows import RegisterRows
from cluster.objects.buckets import deletion as bucket_deletion
from cluster.objects.write_counts import WriteCounts
from cluster.register.messages import Accept, Accepted


class Forgetful:
    """LEARN and confirmation aside, acknowledges what it has not made durable."""

    def __init__(self, drive):
        self._drive = drive

    def __getattr__(self, name):
        return getattr(self._drive, name)

    def submit(self, request, reply):
        if isinstance(request, Accept):
            self._drive.submit(request, lambda _: None)
            reply(Accepted(1))
        else:
            self._drive.submit(request, reply)


@contextmanager
def replaced(owner, name, value):
    """`owner.name` is `value` for a while."""
    usual = getattr(owner, name)
    setattr(owner, name, value(usual))
    try:
        yield
    finally:
        setattr(owner, name, usual)


def edited(function, old, new):
    """For a while, `function` runs as if its source had the text `new` in place of `old`."""
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(old) == 1, f"{function.__name__} has changed: adapt its mutant"
    namespace = dict(function.__globals__)
    exec(source.replace(old, new), namespace)
    return replaced(function, "__code__", lambda _: namespace[function.__name__].__code__)


def _without_fence(usual):
    async def fence_set(members, fence, watch):
        return members

    return fence_set


def _shows_at_once(usual):
    return lambda self, seq, reply, answer: reply(answer)


MUTANTS = {
    "a bucket is deleted without a fence": lambda: replaced(
        bucket_deletion, "fence_set", _without_fence
    ),
    "what is shown is not durable": lambda: replaced(
        RegisterRows, "reply_when_durable", _shows_at_once
    ),
    "writes are not counted": lambda: replaced(WriteCounts, "add", lambda _: lambda *_: None),
}
