"""Events reach all their consumers, and a consumer that fails harms no other."""

from cluster.base.events import EventBus
from cluster.base.supervision import TaskFailed


def fail(event):
    raise ValueError(event)


def test_each_consumer_gets_the_events_of_its_class():
    bus, numbers, everything = EventBus(), [], []
    bus.subscribe(object, everything.append)
    bus(1)
    bus.subscribe(int, numbers.append)
    bus(2)
    bus("text")
    assert (numbers, everything) == ([2], [1, 2, "text"])


def test_a_consumer_that_always_fails_is_reported_once_for_each_event():
    bus, seen = EventBus(), []
    bus.subscribe(object, fail)
    bus.subscribe(object, seen.append)
    bus(1)
    report, event = seen
    assert isinstance(report, TaskFailed)
    assert (report.task, report.error.args, event) == ("a consumer of int", (1,), 1)
