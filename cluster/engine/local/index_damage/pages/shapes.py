"""Tells to which table or SQL index a page can belong, which the page itself does not say. Pure."""

from collections.abc import Sequence

from cluster.engine.index.file_format import btree
from cluster.engine.index.file_format.btree import Column, TreePage

# The number of columns in each tree, and the type of the first one. Only `body` has rowids instead.
_SHAPES: dict[str, tuple[int, type]] = {
    "head": (10, bytes),
    "usage": (8, bytes),
    "shard": (6, bytes),
    "heal": (4, bytes),
    "fence": (3, bytes),
    **dict.fromkeys(("hint", "garbage", "gone"), (2, bytes)),
    **dict.fromkeys(("upload", "outbox"), (1, bytes)),
    "note": (5, int),
    "note_due": (3, int),
    "garbage_due": (2, int),
    "ctl": (2, str),
}


def fits_table(name: str, row: Sequence[Column]) -> bool:
    """Returns whether a whole row can be of a tree without rowids."""
    return bool(row) and (len(row), type(row[0])) == _SHAPES[name]


def fits_tree(name: str, node: TreePage) -> bool:
    """Returns whether a page can be of a tree. One fitting row is enough, because the others may be damaged."""
    has_rowids = node.kind in {btree.TABLE_INNER, btree.TABLE_LEAF}
    if has_rowids or name == "body":
        return has_rowids and name == "body"
    shapes = (btree.list_types(cell.local) for cell in node.cells)
    return not node.cells or any((len(types), *types[:1]) == _SHAPES[name] for types in shapes)
