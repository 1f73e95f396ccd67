"""Returns the objects of a bucket to a snapshot or to an earlier time, by writing them again (ADR 120)."""
