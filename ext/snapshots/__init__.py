"""The admin operations on snapshots, and the task that follows their schedules and frees their space (ADR 124)."""
