"""The S3 wire protocol without I/O: messages, routing, XML documents, and the syntax of headers and names."""
