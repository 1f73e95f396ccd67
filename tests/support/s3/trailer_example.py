"""AWS's example of a chunked upload with a signed trailer."""

SCOPE = "20130524/us-east-1/s3/aws4_request"
SEED = "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e"
CHUNKS = (
    (65536, "b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2"),
    (1024, "1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7"),
    (0, "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992"),
)
CHECKSUM = "sOO8/Q=="
TRAILER_SIGNATURE = "d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435"
DATA = b"".join(
    b"%x;chunk-signature=%s\r\n%s" % (size, sign.encode(), b"a" * size + b"\r\n" * bool(size))
    for size, sign in CHUNKS
)
TRAILER = f"x-amz-checksum-crc32c:{CHECKSUM}\r\nx-amz-trailer-signature:{TRAILER_SIGNATURE}\r\n\r\n"
