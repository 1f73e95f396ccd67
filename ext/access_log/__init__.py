"""Writes server access logs into buckets.

In every process, `logger` turns each answered request into a record (`lines`), collects the records in memory
(`batches`), and writes each batch with an ordinary PutObject. `configuration` and `target` say where a log goes.
"""
