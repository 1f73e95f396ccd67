"""Records of requests, admin operations and log events, for the audit log and the live feed.

Every process has a `recorder`, which turns its events into records. It passes them to the audit `log`, which delivers
them to its `targets`, and keeps recent ones in `feed` and `activity`, from which `operations` collects them on request.
"""
