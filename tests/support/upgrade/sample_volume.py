"""Makes a store of one drive on a volume of MinIO. Unlike the sample store, it has a journal and external data."""

import json
from contextlib import closing
from pathlib import Path

from tests.support.migrate.stores import connect
from tests.support.minio.importing import server_on
from tests.support.minio.volumes import contents
from tests.support.upgrade.sample_store import CONTENTS, pattern

FIRST_VOLUME_LEVEL = 4


def make_sample_volume(root: Path, source: Path | None) -> list[Path]:
    """Makes the store in an empty directory, stops it, and returns its volume and CONTENTS.

    `source` is the checkout whose node writes it, or None for this one.
    """
    server = server_on("single", root)
    server.source = source
    with server.serving("MinioImported"), closing(connect(server)) as s3:
        # Importing the volume again would not reproduce these changes.
        first = s3.list_objects_v2(Bucket="plain")["Contents"][0]
        s3.delete_object(Bucket="plain", Key=first["Key"])
        for size in 100, 10_000, 300_000:
            s3.put_object(Bucket="plain", Key=f"own/{size}", Body=pattern(size))
        (root / CONTENTS).write_text(json.dumps(contents(s3), indent=1))
    return [*server.drives, root / CONTENTS]
