"""Records of requests, deletions, admin operations and log events, for the audit log, the history and the live feed.

Every process has a `recorder`, which turns its events into `records`. It passes them to the audit `log`, which delivers
them to its `targets`, and writes the changes to the `history`. It keeps recent ones in `feed` and `activity`, from
which `operations` collects them on request.
"""
