"""The gRPC API (ADR 53). Only `extension`, `meters` and `status` may be imported before a node has forked.

`server` accepts a call on a thread of gRPC's library, and `calls` hands it to a Trio task. The methods in `objects`,
`uploads` and `watching` translate its messages to S3 operations, which `exchange` runs for the caller.
"""
