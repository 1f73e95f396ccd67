"""An index that is on another disk than its drive (ADR 93)."""
