"""Lets the storage process ask all processes of its node a question, for example for their metrics.

A question is a subclass of ProcessQuery. Every process registers its answer with `Coordinator.queries`, and the storage
process asks with `Core.ask_processes`.
"""

import functools
from collections.abc import Callable
from typing import Any, cast, get_args

import msgspec


class EncodedQuery(msgspec.Struct, frozen=True, tag=True):
    """A question on its way to a gateway. The reply is the encoded answer."""

    name: str
    body: bytes


class ProcessQuery[R](msgspec.Struct, frozen=True):
    """Base class of questions. The type argument of a direct subclass is the type of its answer.

    Both must be types that msgspec can encode.
    """

    def encode(self) -> EncodedQuery:
        """Returns the message that takes this question to a gateway."""
        return EncodedQuery(_name_of(type(self)), msgspec.msgpack.encode(self))

    def decode_answer(self, answer: bytes) -> R:
        """Decodes the result of `QueryAnswers.answer_encoded`."""
        # The type of the answer is the argument in `class Question(ProcessQuery[Answer])`.
        kind = get_args(vars(type(self))["__orig_bases__"][0])[0]
        return cast("R", _decoder_for(kind).decode(answer))


class QueryAnswers:
    """The functions with which one process answers questions."""

    def __init__(self) -> None:
        self._answers: dict[str, tuple[type, Callable[[Any], Any]]] = {}

    def register[Q: ProcessQuery[Any]](self, kind: type[Q], answer: Callable[[Q], Any]) -> None:
        """Makes `answer` answer the questions of the class `kind`. It must not block."""
        self._answers[_name_of(kind)] = kind, answer

    def answer[R](self, query: ProcessQuery[R]) -> R:
        """Answers a question of this process."""
        _, answer = self._answers[_name_of(type(query))]
        return cast("R", answer(query))

    def answer_encoded(self, query: EncodedQuery) -> bytes:
        """Answers a question of the storage process."""
        kind, answer = self._answers[query.name]
        return msgspec.msgpack.encode(answer(_decoder_for(kind).decode(query.body)))


def _name_of(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


@functools.cache
def _decoder_for(kind: Any) -> msgspec.msgpack.Decoder[Any]:
    """Returns the cached decoder of a type. It can be made at first use, because only the Trio thread calls this."""
    return msgspec.msgpack.Decoder(kind)
