"""The S3 front end, which translates HTTP requests to calls of the object store."""
