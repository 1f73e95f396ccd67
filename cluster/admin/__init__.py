"""The operations by which operators inspect and change a running cluster (ADR 27)."""
