// Uses each family of calls of minio-js, and prints "ok" or what failed. Arguments: URL ACCESS_KEY SECRET_KEY
const { deepStrictEqual: equal, ok, rejects } = require("node:assert");
const { text } = require("node:stream/consumers");
const minio = require("minio");

const [address, accessKey, secretKey] = process.argv.slice(2);
const { hostname: endPoint, port } = new URL(address);
const partSize = 5 << 20;
const s3 = new minio.Client({ endPoint, port: +port, useSSL: false, accessKey, secretKey, partSize });
const [bucket, locked] = ["javascript", "javascript-locked"];
const read = async (key) => text(await s3.getObject(bucket, key));
const names = async (stream) => (await stream.toArray()).map((one) => one.name ?? one.key);
const source = (key) => new minio.CopySourceOptions({ Bucket: bucket, Object: key });
const target = (key, more) => new minio.CopyDestinationOptions({ Bucket: bucket, Object: key, ...more });

const steps = {
  async buckets() {
    await s3.makeBucket(bucket);
    await s3.makeBucket(locked, "us-east-1", { ObjectLocking: true });
    equal([await s3.bucketExists(bucket), await s3.bucketExists("missing")], [true, false]);
    ok((await s3.listBuckets()).some((one) => one.name === bucket));
  },
  async objects() {
    await s3.putObject(bucket, "/a b+c", "data", 4, { colour: "red", "Content-Type": "text/plain" });
    equal((await s3.statObject(bucket, "a b+c")).metaData.colour, "red");
    equal(await text(await s3.getPartialObject(bucket, "/a b+c", 1, 2)), "at");
    equal(await names(s3.listObjects(bucket)), ["a b+c"]);
    equal(await names(s3.listObjectsV2(bucket)), ["a b+c"]);
    equal(await names(s3.extensions.listObjectsV2WithMetadata(bucket)), ["a b+c"]);
    await rejects(s3.statObject(bucket, "missing"), { code: "NotFound" });
  },
  async uploads() {
    const data = Buffer.alloc(partSize + 1);
    const { etag } = await s3.putObject(bucket, "large", data, data.length, { "x-amz-acl": "private", a: "b" });
    equal((await s3.statObject(bucket, "large")).etag, etag);
    await s3.initiateNewMultipartUpload(bucket, "open", {});
    equal(await names(s3.listIncompleteUploads(bucket, "open", true)), ["open"]);
    await s3.removeIncompleteUpload(bucket, "open");
  },
  async copies() {
    await s3.copyObject(bucket, "k", `/${bucket}//a b+c`);
    await s3.copyObject(source("k"), target("k", { UserMetadata: { a: "b" }, MetadataDirective: "REPLACE" }));
    equal(await read("k"), "data");
  },
  async composition() {
    await s3.composeObject(target("joined", { UserMetadata: { a: "b" } }), [source("large"), source("k")]);
    equal((await s3.statObject(bucket, "joined")).size, partSize + 5);
  },
  async links() {
    await fetch(await s3.presignedPutObject(bucket, "/link"), { method: "PUT", body: "sent" });
    equal(await (await fetch(await s3.presignedGetObject(bucket, "link"))).text(), "sent");
    const [policy, body] = [s3.newPostPolicy(), new FormData()];
    policy.setBucket(bucket);
    policy.setKey("form");
    policy.setContentLengthRange("1", "100");
    const { postURL, formData } = await s3.presignedPostPolicy(policy);
    Object.entries({ ...formData, file: new Blob(["file"]) }).forEach((field) => body.append(...field));
    await fetch(postURL, { method: "POST", body });
    equal(await read("form"), "file");
  },
  async tags() {
    await s3.setBucketTagging(bucket, { a: "b" });
    equal(await s3.getBucketTagging(bucket), [{ Key: "a", Value: "b" }]);
    await s3.removeBucketTagging(bucket);
    await s3.setObjectTagging(bucket, "k", { a: "b" });
    equal(await s3.getObjectTagging(bucket, "k"), [{ Key: "a", Value: "b" }]);
    await s3.removeObjectTagging(bucket, "k");
  },
  async lifecycle() {
    const rule = { ID: "r", Status: "Enabled", Filter: { Prefix: "" }, Expiration: { Days: 3 } };
    await s3.setBucketLifecycle(bucket, { Rule: [rule] });
    equal((await s3.getBucketLifecycle(bucket)).Rule.Expiration, rule.Expiration);
    await s3.removeBucketLifecycle(bucket);
  },
  async encryption() {
    await s3.setBucketEncryption(bucket);
    ok(await s3.getBucketEncryption(bucket));
    await s3.removeBucketEncryption(bucket);
  },
  async notifications() {
    await s3.removeAllBucketNotification(bucket);
    equal((await s3.getBucketNotification(bucket)).QueueConfiguration, []);
  },
  async versions() {
    await s3.setBucketVersioning(locked, { Status: "Enabled" });
    equal((await s3.getBucketVersioning(locked)).Status, "Enabled");
    await s3.putObject(locked, "k", "data");
    equal(await names(s3.listObjects(locked, "", true, { IncludeVersion: true })), ["k"]);
  },
  async locks() {
    await s3.setObjectLockConfig(locked, { mode: "GOVERNANCE", unit: "Days", validity: 1 });
    equal((await s3.getObjectLockConfig(locked)).validity, 1);
    await s3.setObjectLockConfig(locked, {});
    const { versionId } = await s3.statObject(locked, "k");
    const retention = { mode: "GOVERNANCE", retainUntilDate: "2100-01-01T00:00:00.000Z", versionId };
    await s3.putObjectRetention(locked, "k", retention);
    equal((await s3.getObjectRetention(locked, "k", { versionId })).mode, "GOVERNANCE");
    await s3.setObjectLegalHold(locked, "k", { status: "OFF" });
    await s3.getObjectLegalHold(locked, "k");
    await s3.removeObject(locked, "k", { versionId, governanceBypass: true });
  },
  async removal() {
    await s3.removeObjects(bucket, (await names(s3.listObjectsV2(bucket))).map((name) => `/${name}`));
    await s3.removeBucket(bucket);
  },
};

(async () => {
  const failures = [];
  for (const [name, step] of Object.entries(steps)) {
    await step().catch((error) => failures.push(`${name}: ${error.stack}`));
  }
  console.log(failures.join("\n") || "ok");
})();
