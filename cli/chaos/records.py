"""Records the writes of chaos clients, and checks their reads for lost or wrong objects. Pure."""

from collections.abc import Collection, Mapping
from hashlib import sha256

import attrs

type Content = tuple[int, int] | None  # number and size of a write, or None for no object


def body_of(key: str, content: tuple[int, int]) -> bytes:
    """Returns the bytes of a write. They depend on the key and the write, so that mixed-up data is detected."""
    number, size = content
    pattern = sha256(f"{key} {number} {size}".encode()).digest()
    return (pattern * (size // len(pattern) + 1))[:size]


@attrs.frozen
class Wrong:
    """A response that contradicts an acknowledged write."""

    key: str
    found: str


class Records:
    """The possible contents of one client's keys, which no other client writes."""

    def __init__(self, *, is_content_shared: bool = False) -> None:
        """With `is_content_shared`, the bytes of a content are the same under every key."""
        self._is_content_shared = is_content_shared
        self._allowed: dict[str, set[Content]] = {}
        self._uncertain: set[str] = set()
        self.wrong: dict[str, Wrong] = {}

    @property
    def keys(self) -> Collection[str]:
        """All keys that were ever written."""
        return self._allowed.keys()

    def may_write(self, key: str) -> bool:
        """Returns False if an earlier write may still take effect, which would make a new one impossible to check."""
        return key not in self._uncertain

    def certain_content(self, key: str) -> Content:
        """Returns the content of a key if that is beyond doubt, and otherwise None."""
        return next(iter(self._allowed.get(key, {None}))) if self.may_write(key) else None

    def body(self, key: str, content: tuple[int, int]) -> bytes:
        """Returns the bytes of a content under a key."""
        return body_of("" if self._is_content_shared else key, content)

    def written(
        self, key: str, content: Content, *, is_acknowledged: bool, was_repeated: bool
    ) -> None:
        """Records the outcome of a PUT or DELETE."""
        if is_acknowledged:
            self._allowed[key] = {content}
        else:
            self._allowed.setdefault(key, {None}).add(content)
        if was_repeated or not is_acknowledged:
            self._uncertain.add(key)

    def check_body(self, key: str, body: bytes | None) -> None:
        """Checks the response to a GET. `body` is None for a 404."""
        allowed = self._allowed.get(key, {None})
        if body is None:
            if None not in allowed:
                self.wrong[key] = Wrong(key, "lost")
        elif not any(content and body == self.body(key, content) for content in allowed):
            self.wrong[key] = Wrong(key, f"{len(body)} wrong bytes")

    def unreadable(self, key: str) -> None:
        """Records that a key cannot be read although all faults have ended."""
        self.wrong.setdefault(key, Wrong(key, "unreadable"))

    def check_listing(self, listed: Mapping[str, int]) -> None:
        """Checks a complete listing of this client's keys, given as sizes by key."""
        for key, allowed in self._allowed.items():
            sizes = {None if content is None else content[1] for content in allowed}
            if listed.get(key) not in sizes:
                self.wrong[key] = Wrong(key, f"listed with {listed.get(key)} bytes, not {sizes}")
        for key in listed.keys() - self._allowed.keys():
            self.wrong[key] = Wrong(key, "listed, but never written")
