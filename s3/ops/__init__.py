"""The parsers and handlers of the S3 operations. The table in s3.operations names them."""
