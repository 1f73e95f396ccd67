"""Fits the memory of a download to the speed of its client."""

import attrs


@attrs.define
class ClientWindow:
    """An adaptive limit, from 1 to `most`, on the stripes that one client may hold in memory.

    The limit starts at `most`, and follows the number of stripes that the client transfers in `seconds`.
    """

    most: int
    seconds: float
    stripes: int = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.stripes = self.most

    @property
    def is_full(self) -> bool:
        """Whether the client keeps up with whole chunks."""
        return self.stripes == self.most

    def start_small(self) -> None:
        """Lowers the limit to one stripe."""
        self.stripes = 1

    def update(self, moved: int, seconds: float) -> None:
        """Adjusts the limit after the client has transferred `moved` stripes in `seconds`."""
        if seconds <= self.seconds:
            self.stripes = min(self.most, 2 * self.stripes)
        else:
            self.stripes = max(1, min(self.stripes, int(moved * self.seconds / seconds)))
