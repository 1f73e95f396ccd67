"""The odd requests that MinIO accepts, and the answers that its clients expect (ADR 97)."""
