"""What a successful deletion has done. The S3 front end finds that out, and the admin API reports it."""

from typing import Literal

# "not-found" means that there was no such object or version. A versioned bucket then still gets a delete marker.
DeletionEffect = Literal["deleted", "marker-removed", "not-found"]
