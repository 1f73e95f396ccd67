"""Erasure code profiles (k data shards and m parity shards), and the default profile for a number of drives."""

import attrs

from cluster.base.errors import ConfigError

MAX_SHARDS = 20

# The default (k, m) for each number of drives, with about one third parity.
DEFAULT_CODES: dict[int, tuple[int, int]] = {
    1: (1, 0),
    2: (1, 1),
    3: (2, 1),
    4: (2, 2),
    5: (3, 2),
    6: (4, 2),
    7: (5, 2),
    8: (5, 3),
    9: (6, 3),
    10: (6, 4),
    11: (7, 4),
    12: (8, 4),
}


@attrs.frozen
class Profile:
    """A code with k data and m parity shards, any k of which reconstruct the data.

    The constructor raises ConfigError unless m <= k and k + m <= MAX_SHARDS, and ValueError if k < 1 or m < 0.
    """

    k: int = attrs.field(validator=attrs.validators.ge(1))
    m: int = attrs.field(validator=attrs.validators.ge(0))

    def __attrs_post_init__(self) -> None:
        if self.k < self.m:
            raise ConfigError(
                f"{self.k}+{self.m}: more parity than data shards; use at least {self.m}+{self.m}"
            )
        if self.n > MAX_SHARDS:
            raise ConfigError(f"{self.k}+{self.m}: a code has at most {MAX_SHARDS} shards")

    @property
    def n(self) -> int:
        """The number of shards, each of which needs its own drive."""
        return self.k + self.m

    def __str__(self) -> str:
        return f"{self.k}+{self.m}"


def parse_profile(text: str) -> Profile:
    """Parses a profile such as "4+2". Raises ConfigError if it is invalid."""
    k, _, m = text.partition("+")
    has_two_numbers = all(count.isdecimal() and len(count) <= 2 for count in (k, m))
    if not has_two_numbers or int(k) < 1:
        raise ConfigError(f"{text!r} is not an erasure code: write data+parity, for example 4+2")
    return Profile(int(k), int(m))


def default_profile(drives: int) -> Profile:
    """Returns the default code for a number of drives. More than twelve get the code for twelve."""
    shards = min(max(drives, 1), max(DEFAULT_CODES))
    return Profile(*DEFAULT_CODES[shards])


def require_drives(drives: int, profile: Profile) -> None:
    """Raises ConfigError if there are fewer drives than the code has shards."""
    if drives < profile.n:
        raise ConfigError(
            f"the code {profile} needs at least {profile.n} drives, not {drives}: give more drives, or take "
            f"{default_profile(drives)}"
        )


def choose_code(code: str | None, drives: int) -> str:
    """Returns the code of a new store on one node, such as "4+2". It is `code`, or the default if that is None.

    Raises ConfigError if `code` is invalid, or needs more drives than there are.
    """
    profile = default_profile(drives) if code is None else parse_profile(code)
    require_drives(drives, profile)
    return str(profile)
