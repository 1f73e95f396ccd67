"""A chaos client for a bucket that deduplicates, whose few keys keep sharing and releasing the same few contents."""

from cli.chaos.clients import SIZES, ChaosClient
from cli.chaos.records import Content

_CONTENTS = 4  # of each size, at a time
# After so many writes, a new content replaces the oldest, which abandoned keys may keep for ever.
_WRITES_PER_CONTENT = 50


class SharingClient(ChaosClient):
    """A client whose contents do not depend on the key. A third of its PUTs are copies."""

    bucket = "chaos-dedup"
    slots = 5  # so few that a content often loses its last referrer while another client uploads it
    is_content_shared = True

    def _put(self, key: str) -> None:
        source = self._choose()
        content = self.records.certain_content(source)
        if content is None or source == key or self._rng.random() > 1 / 3:
            super()._put(key)
        else:
            self._write(
                "copy", key, content, headers={"x-amz-copy-source": f"{self.bucket}/{source}"}
            )

    def _draw_content(self) -> Content:
        number = self._writes // _WRITES_PER_CONTENT + self._rng.randrange(_CONTENTS)
        return number, self._rng.choice(SIZES[2:])
