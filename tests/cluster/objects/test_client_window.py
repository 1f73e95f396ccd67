"""The memory of a download follows the speed of its client."""

from cluster.objects.read.client_window import ClientWindow


def test_a_fast_client_gets_whole_chunks() -> None:
    pace = ClientWindow(16, 0.25)
    pace.update(16, 0.2)
    assert pace.is_full


def test_a_slow_client_gets_a_buffer_sized_to_its_rate_but_at_least_a_stripe() -> None:
    pace = ClientWindow(16, 0.25)
    pace.update(16, 1.0)
    assert pace.stripes == 4
    pace.update(4, 1000.0)
    assert pace.stripes == 1
    pace.update(0, 0.3)
    assert pace.stripes == 1


def test_the_buffer_of_a_client_that_speeds_up_grows_gradually() -> None:
    pace = ClientWindow(16, 0.25)
    pace.update(16, 60.0)
    seen = []
    while not pace.is_full:
        pace.update(pace.stripes, 0.01)
        seen.append(pace.stripes)
    assert seen == [2, 4, 8, 16]
