"""Garbage collection: finds the data and the bucket fences that no record needs any more.

A drive deletes a body by itself if its own rows prove that the body is garbage. Otherwise it keeps a reference check,
which `reference_checks` decides by reading the record from a quorum. `fences` removes what remains of deleted buckets.

A forced recovery can undo writes, so it pauses garbage collection. `lost_referrers` and `outdated_buckets` restore the
references to shared bodies and the bucket records that it may have set back.
"""
