"""Makes a checkout of an imaginary next version, by the rules of docs/formats/changes.md.

That version has one more feature level, at which each new object records the version of storectl that wrote it, and at
which HeadBucket sends another header.
"""

import shutil
from pathlib import Path

from cluster.layout.levels import SUPPORTED_LEVEL
from storectl import __version__
from tests.support.checkout import ROOT

NEXT_VERSION, NEXT_LEVEL = "99.0.0", SUPPORTED_LEVEL + 1
_EDITS = (
    ("cluster/base/version.py", f'"{__version__}"', f'"{NEXT_VERSION}"'),
    (
        "cluster/layout/levels.py",
        f"SUPPORTED_LEVEL: Final = {SUPPORTED_LEVEL}",
        f"SUPPORTED_LEVEL: Final = {NEXT_LEVEL}",
    ),
    # New fields of a record and of the layout. Both are stored, and sent to other nodes.
    (
        "cluster/register/records.py",
        "\n    @property\n    def order(",
        '    written_by: str = ""\n\n    @property\n    def order(',
    ),
    (
        "cluster/layout/members.py",
        "\n    def pinned_key(",
        '    rack: str = ""\n\n    def pinned_key(',
    ),
    (
        "cluster/objects/write/put.py",
        "parts=parts,\n            upload_id",
        (
            f'parts=parts, written_by="{NEXT_VERSION}" if '
            f'context.layout().feature_level >= {NEXT_LEVEL} else "", upload_id'
        ),
    ),
    # The S3 layer does not see the layout, and asks its context for the level.
    (
        "s3/ops/buckets.py",
        '(b"x-amz-access-point-alias", b"false"),',
        f'(b"x-amz-access-point-alias", b"false"), (b"x-upgraded", b"%d" % context.has_level({NEXT_LEVEL})),',
    ),
    # `object inspect` shows the field.
    (
        "cluster/admin/api/status.py",
        "\n\nclass ShardInfo(",
        '    written_by: str = ""\n\n\nclass ShardInfo(',
    ),
    (
        "cluster/admin/handlers/status.py",
        "size=live.size,",
        "size=live.size, written_by=live.written_by,",
    ),
)


def make_next_version(directory: Path) -> Path:
    """Creates the checkout in a new directory, and returns that."""
    for package in ("cli", "cluster", "ext", "s3", "storectl"):
        shutil.copytree(ROOT / package, directory / package)
    for name, old, new in _EDITS:
        text = (directory / name).read_text()
        assert text.count(old) == 1, f"adapt the edit of {name}"
        (directory / name).write_text(text.replace(old, new))
    return directory
