// Uploads streams with AWS's SDK for JavaScript, which makes one aws-chunked chunk of each piece, and reads them back.
const assert = require("node:assert");
const { randomBytes } = require("node:crypto");
const { Readable } = require("node:stream");
const { GetObjectCommand, PutObjectCommand, CreateBucketCommand, S3Client } = require("@aws-sdk/client-s3");

const [endpoint, accessKeyId, secretAccessKey] = process.argv.slice(2);
const credentials = { accessKeyId, secretAccessKey };
const s3 = new S3Client({ endpoint, credentials, region: "us-east-1", forcePathStyle: true });

function* inPieces(data, size) {
  for (let start = 0; start < data.length; start += size) {
    yield data.subarray(start, start + size);
  }
}

async function main() {
  await s3.send(new CreateBucketCommand({ Bucket: "streams" }));
  // The packets of a visitor's upload, the rows of a generated table, and single bytes.
  for (const [size, count] of [[1448, 6000], [20, 20000], [1, 3000]]) {
    const data = randomBytes(size * count);
    const object = { Bucket: "streams", Key: `pieces-of-${size}` };
    const Body = Readable.from(inPieces(data, size));
    await s3.send(new PutObjectCommand({ ...object, Body, ContentLength: data.length }));
    const stored = await s3.send(new GetObjectCommand(object));
    assert.ok(data.equals(await stored.Body.transformToByteArray()), object.Key);
  }
  console.log("ok");
}

main();
