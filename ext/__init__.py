"""The features above the S3 layer. Most are extensions, which ext.loading sets up; cli.serve connects the others."""
