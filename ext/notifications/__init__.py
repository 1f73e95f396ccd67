"""Event notifications: sends the changes of buckets to targets, and shows them to watchers (ADR 46)."""
