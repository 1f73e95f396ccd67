"""Tests how a node tracks its outstanding operations on peers."""

from cluster.base.ids import DriveId
from cluster.register.messages import Failed
from cluster.rpc.messages import Answer
from cluster.rpc.operations import OpenOperations
from tests.support.transport.pair import QUERY

DRIVE = DriveId(b"d" * 16)


def test_after_a_failure_nothing_is_left_to_be_sent():
    operations, answers = OpenOperations(lambda *_: None), []
    operations.add(DRIVE, QUERY, answers.append, 0.0)
    operations.take()
    operations.add(DRIVE, QUERY, answers.append, 0.0)
    operations.tell(DRIVE, QUERY)
    operations.fail("the node stops")
    assert answers == [Failed("the node stops")] * 2
    assert not operations.has_unsent
    assert not operations.take()


def test_a_message_that_needs_no_reply_is_sent_with_the_next_request():
    operations, answers = OpenOperations(lambda *_: None), []
    operations.tell(DRIVE, QUERY)
    assert operations.has_unsent
    assert not operations.is_urgent
    assert not operations.is_idle()
    operations.add(DRIVE, QUERY, answers.append, 0.0)
    assert operations.is_urgent
    (call,) = operations.take()
    assert call.drives == ((DRIVE, None), (DRIVE, 0))
    assert not operations.has_unsent


def test_operations_expire_only_when_their_queue_stops_advancing():
    operations = OpenOperations(lambda *_: None)
    for _ in range(4):
        operations.add(DRIVE, QUERY, lambda _: None, 0.0)
    operations.take()
    for number, now in enumerate((20, 40, 60)):
        operations.answer(Answer(number=number, state=None, reply=Failed("any answer")))
        operations.forget(now, 30)
    operations.forget(90, 30)
    assert len(operations) == 1
    operations.forget(91, 30)
    assert not operations
