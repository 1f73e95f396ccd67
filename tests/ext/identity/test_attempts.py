"""The limits on failed attempts to sign in."""

from itertools import count

from cluster.base.listening import address_group
from ext.identity.attempts import ADDRESS_BURST, NAME_BURST, SECONDS_PER_ATTEMPT, SignInAttempts
from s3.http.rate_limits import RateTable


def test_an_address_gets_a_burst_and_then_a_steady_rate():
    attempts = SignInAttempts()
    for number in range(ADDRESS_BURST):
        assert attempts.begin(f"name{number}", "2001:db8::1", 100) == 0
    assert attempts.begin("other", "2001:db8::2", 100) == SECONDS_PER_ATTEMPT  # the same /64
    assert attempts.begin("other", "10.0.0.1", 100) == 0
    assert attempts.begin("other", "2001:db8::1", 100 + SECONDS_PER_ATTEMPT) == 0
    assert attempts.begin("other", "2001:db8::1", 100 + SECONDS_PER_ATTEMPT) > 0


def test_successes_are_not_counted_and_do_not_excuse_failures():
    attempts = SignInAttempts()
    for _ in range(ADDRESS_BURST - 1):
        assert attempts.begin("victim", "10.0.0.1", 100) == 0
        for _ in range(5):
            assert attempts.begin("own", "10.0.0.1", 100) == 0
            attempts.succeed("own", "10.0.0.1")
    assert attempts.begin("victim", "10.0.0.1", 100) == 0
    assert attempts.begin("victim", "10.0.0.1", 100) > 0


def test_guessing_from_many_addresses_is_limited_and_does_not_lock_the_user_out():
    attempts = SignInAttempts()
    attempts.begin("ann", "192.168.0.1", 100)
    attempts.succeed("ann", "192.168.0.1")
    allowed = [attempts.begin("ann", f"10.0.0.{number}", 100) == 0 for number in range(100)]
    assert sum(allowed) == NAME_BURST
    assert attempts.begin("ann", "192.168.0.1", 100) == 0


def test_concurrent_attempts_with_the_right_secret_leave_no_failure_behind():
    attempts = SignInAttempts()
    for _ in range(ADDRESS_BURST):
        assert attempts.begin("ann", "10.0.0.1", 0) == 0
    for _ in range(ADDRESS_BURST):
        attempts.succeed("ann", "10.0.0.1")
    assert not any(attempts.begin("ann", f"10.1.{n}.1", 0) for n in range(NAME_BURST))


def test_a_name_and_an_address_of_one_group_do_not_share_a_count():
    def group_of(*key):
        return RateTable().find_slot(hash(key))

    wanted = group_of("address", address_group("10.0.0.1"))
    name = next(name for name in map(str, count()) if group_of("name", name) == wanted)
    attempts = SignInAttempts()
    assert attempts.begin(name, "10.0.0.1", 100) == 0
    assert not any(attempts.begin(name, f"10.1.{n}.1", 100) for n in range(NAME_BURST - 1))
