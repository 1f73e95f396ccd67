"""Finds the pages of a stopped drive's index, using SQLite's own page map instead of the product's."""

import contextlib
from pathlib import Path

import attrs

from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES, Index


@attrs.frozen
class Page:
    """A page of a table or an SQL index, or of the free list."""

    tree: str
    role: str  # root, inner, leaf or overflow; in the free list, trunk or leaf
    offset: int
    content: bytes = attrs.field(repr=False)


def settle_index(drive: Path) -> list[Page]:
    """Empties the log, whose copies of pages would hide damage, and returns the pages of each tree in key order."""
    with contextlib.closing(Index(drive, writable=True)) as index:
        index.checkpoint(truncate=True)
        rows = index._db.execute("SELECT name, path, pagetype, pageno FROM dbstat").fetchall()
    file = (drive / INDEX_FILE).read_bytes()

    def page(tree: str, role: str, number: int) -> Page:
        offset = (number - 1) * PAGE_BYTES
        return Page(tree, role, offset, file[offset : offset + PAGE_BYTES])

    def integer(offset: int) -> int:
        return int.from_bytes(file[offset : offset + 4])

    pages = [
        page(tree, "root" if path == "/" else kind.replace("internal", "inner"), number)
        for tree, path, kind, number in rows
    ]
    link = 32  # https://sqlite.org/fileformat2.html#the_freelist
    while number := integer(link):
        pages.append(page("free", "trunk", number))
        link = pages[-1].offset
        pages += [
            page("free", "leaf", integer(link + 8 + 4 * at)) for at in range(integer(link + 4))
        ]
    return pages


def leaf_with_keys(drive: Path, prefix: str, fraction: float) -> Page:
    """Returns a leaf of the table `head`, at a fraction of those that have keys with the prefix."""
    leaves = [
        page
        for page in settle_index(drive)
        if (page.tree, page.role) == ("head", "leaf") and prefix.encode() in page.content
    ]
    return leaves[int(len(leaves) * fraction)]
