"""The scrubber, which reads and verifies all data of a drive within the scrub period."""
