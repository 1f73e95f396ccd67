"""Mutants of the store. Each removes one safeguard, and the checkers must detect the result."""

import builtins
import dis
import inspect
import textwrap
from contextlib import contextmanager
from itertools import pairwise

from cluster.engine.rows.register_rows import RegisterRows
from cluster.objects.buckets import deletion as bucket_deletion
from cluster.objects.write_counts import WriteCounts
from cluster.register.messages import Accept, Accepted


class Forgetful:
    """A drive that acknowledges an ACCEPT before it is durable."""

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
    """Temporarily replaces `owner.name` with `value(original)`."""
    usual = getattr(owner, name)
    setattr(owner, name, value(usual))
    try:
        yield
    finally:
        setattr(owner, name, usual)


def edited(function, old, new):
    """Returns a context in which `function` runs with `old` replaced by `new` in its source."""
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(old) == 1, f"{function.__name__} has changed: adapt its mutant"
    namespace = dict(function.__globals__)
    exec(source.replace(old, new), namespace)
    code = namespace[function.__name__].__code__
    unknown = set(_unknown_names(code, vars(builtins) | function.__globals__))
    assert not unknown, f"the module of {function.__name__} has no {unknown}: adapt its mutant"
    return replaced(function, "__code__", lambda _: code)


def _unknown_names(code, known):
    """Yields the global names that the code would not find, and likewise the attributes of modules and classes."""
    for step, following in pairwise(dis.get_instructions(code)):
        if inspect.iscode(step.argval):
            yield from _unknown_names(step.argval, known)
        elif step.opname != "LOAD_GLOBAL":
            continue
        elif step.argval not in known:
            yield step.argval
        elif following.opname in {"LOAD_ATTR", "LOAD_METHOD"}:
            owner = known[step.argval]
            is_static = inspect.ismodule(owner) or inspect.isclass(owner)
            if is_static and not hasattr(owner, following.argval):
                yield f"{step.argval}.{following.argval}"


def _without_fence(usual):
    async def fence_cover(members, fence, registers):
        return members

    return fence_cover


def _shows_at_once(usual):
    return lambda self, seq, reply, answer: reply(answer)


MUTANTS = {
    "a bucket is deleted without a fence": lambda: replaced(
        bucket_deletion, "fence_cover", _without_fence
    ),
    "what is shown is not durable": lambda: replaced(
        RegisterRows, "reply_when_durable", _shows_at_once
    ),
    "writes are not counted": lambda: replaced(WriteCounts, "add", lambda _: lambda *_: None),
}
