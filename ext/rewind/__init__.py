"""Returns a versioned bucket to its state at an earlier time, by adding versions and delete markers (ADR 120)."""
