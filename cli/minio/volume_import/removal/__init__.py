"""Moves the data from the files of MinIO to the drives, and removes these files (ADR 117)."""
